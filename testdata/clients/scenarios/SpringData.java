import java.util.Arrays;
import java.util.List;
import java.util.Scanner;
import org.springframework.data.redis.connection.lettuce.LettuceConnectionFactory;
import org.springframework.data.redis.core.RedisOperations;
import org.springframework.data.redis.core.RedisTemplate;
import org.springframework.data.redis.core.SessionCallback;

/** Transactions on a user and its cart through the default RedisTemplate, which serializes keys as Java objects. */
final class SpringData {
    public static void main(String[] args) {
        System.out.println(RedisTemplate.class.getPackage().getImplementationVersion());
        var factory = new LettuceConnectionFactory(LettuceConnectionFactory.createRedisConfiguration("redis://" + System.getenv("ADDR")));
        factory.afterPropertiesSet();
        var template = new RedisTemplate<String, Object>();
        template.setConnectionFactory(factory);
        template.afterPropertiesSet();

        for (Scanner ids = new Scanner(System.in); ids.hasNextInt(); ) {
            int id = ids.nextInt();
            String earlier = "user:" + id / 2;
            System.out.println(Arrays.asList(
                    buy(template, "user:" + id, id),
                    buy(template, earlier, id),
                    template.opsForHash().get(earlier, "last"),
                    template.opsForList().range(earlier + ":cart", 0, -1)));
        }
        factory.destroy();
    }

    /** Adds an item to a cart. Odd items use WATCH, and are retried because a migration may abort their transaction. */
    private static List<Object> buy(RedisTemplate<String, Object> template, String user, int item) {
        return template.execute(new SessionCallback<List<Object>>() {
            @Override
            public <K, V> List<Object> execute(RedisOperations<K, V> bound) {
                List<Object> replies = List.of();
                for (int attempt = 0; attempt < 5 && replies.isEmpty(); attempt++) {
                    if (item % 2 == 1) {
                        template.watch(List.of(user, user + ":cart"));
                    }
                    template.multi();
                    template.opsForHash().put(user, "last", item);
                    template.opsForList().rightPush(user + ":cart", item);
                    replies = template.exec();
                }
                return replies;
            }
        });
    }
}
