<?php
// Symfony's tag-aware cache: invalidating a tag removes exactly its entries.
require 'Symfony/Component/Cache/autoload.php';
require 'Symfony/Component/HttpKernel/autoload.php';

use Symfony\Component\Cache\Adapter\RedisTagAwareAdapter;

$cache = new RedisTagAwareAdapter(RedisTagAwareAdapter::createConnection('redis://' . getenv('ADDR')));
echo 'version ', Symfony\Component\HttpKernel\Kernel::VERSION, "\n";
for ($previous = 0; $id = (int) fgets(STDIN); $previous = $id) {
    foreach (['page', 'menu'] as $name) {
        $cache->save($cache->getItem("$name.$id")->set($id)->tag("user.$id"));
    }
    echo "sent $id\n";
    $cache->invalidateTags(["user.$previous"]);
    foreach (['page', 'menu'] as $name) {
        if ($cache->hasItem("$name.$previous") || $cache->getItem("$name.$id")->get() !== $id) {
            throw new RuntimeException("$name.$previous is stale, or $name.$id is missing");
        }
    }
    echo "done $id\n";
}
