<?php
// Laravel's Redis queue, with the key prefix of a new application: immediate and delayed jobs.
require 'Illuminate/autoload.php';

class Work
{
    public function fire($job, $id)
    {
        echo "done $id\n";
        $job->delete();
    }
}

[$host, $port] = explode(':', getenv('ADDR'));
$app = new Illuminate\Foundation\Application();
$redis = new Illuminate\Redis\RedisManager($app, 'phpredis', [
    'options' => ['prefix' => 'laravel-database-'],
    'default' => ['host' => $host, 'port' => $port],
]);
$queue = new Illuminate\Queue\RedisQueue($redis);
$queue->setContainer($app);
$queue->setConnectionName('redis');

while ($argv[1] === 'worker') {
    ($job = $queue->pop()) ? $job->fire() : usleep(100_000);
}
echo 'version ', $app->version(), "\n";
while ($id = (int) fgets(STDIN)) {
    $id % 10 === 5 ? $queue->later(1, 'Work', $id) : $queue->push('Work', $id);
    // phpredis does not throw for every error reply.
    if ($error = $redis->connection()->client()->getLastError()) {
        throw new RuntimeException($error);
    }
    echo "sent $id\n";
}
