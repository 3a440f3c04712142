import java.util.ArrayList;
import java.util.Arrays;
import java.util.List;
import java.util.Scanner;
import java.util.Set;
import java.util.concurrent.BlockingQueue;
import java.util.concurrent.ConcurrentHashMap;
import java.util.concurrent.LinkedBlockingQueue;
import java.util.concurrent.TimeUnit;
import org.springframework.context.annotation.AnnotationConfigApplicationContext;
import org.springframework.data.redis.connection.lettuce.LettuceConnectionFactory;
import org.springframework.data.redis.listener.PatternTopic;
import org.springframework.data.redis.listener.RedisMessageListenerContainer;
import org.springframework.session.FindByIndexNameSessionRepository;
import org.springframework.session.Session;
import org.springframework.session.SessionRepository;
import org.springframework.session.data.redis.RedisIndexedSessionRepository;
import org.springframework.session.data.redis.RedisSessionRepository;
import org.springframework.session.data.redis.config.annotation.web.http.RedisHttpSessionConfiguration;
import org.springframework.session.data.redis.config.annotation.web.http.RedisIndexedHttpSessionConfiguration;
import org.springframework.session.events.SessionDestroyedEvent;

/** Visits, logins and logouts with Spring Session. The argument "indexed" selects the repository with indexes and events. */
final class SpringSession {
    private static final String USER = FindByIndexNameSessionRepository.PRINCIPAL_NAME_INDEX_NAME;
    private static final BlockingQueue<String> destroyed = new LinkedBlockingQueue<>();
    private static final Set<String> deletedKeys = ConcurrentHashMap.newKeySet();

    public static void main(String[] args) throws InterruptedException {
        System.out.println(RedisSessionRepository.class.getPackage().getImplementationVersion());
        boolean indexed = List.of(args).contains("indexed");
        try (var context = new AnnotationConfigApplicationContext()) {
            var server = LettuceConnectionFactory.createRedisConfiguration("redis://" + System.getenv("ADDR"));
            context.registerBean(LettuceConnectionFactory.class, () -> new LettuceConnectionFactory(server));
            context.register(indexed ? RedisIndexedHttpSessionConfiguration.class : RedisHttpSessionConfiguration.class);
            context.addApplicationListener(event -> {
                if (event instanceof SessionDestroyedEvent end) {
                    destroyed.add(end.getSessionId());
                }
            });
            context.refresh();
            if (indexed) {
                // Spring drops the event of a session that it cannot load, so also record the server's own events.
                context.getBean(RedisMessageListenerContainer.class).addMessageListener(
                        (key, pattern) -> deletedKeys.add(key.toString()), new PatternTopic("__keyevent@0__:de[l]"));
                run(context.getBean(RedisIndexedSessionRepository.class));
            } else {
                run(context.getBean(RedisSessionRepository.class));
            }
        }
    }

    private static <S extends Session> void run(SessionRepository<S> sessions) throws InterruptedException {
        List<String> anonymous = new ArrayList<>();
        List<String> loggedIn = new ArrayList<>();
        for (Scanner ids = new Scanner(System.in); ids.hasNextInt(); ) {
            int id = ids.nextInt();
            S session = sessions.createSession();
            session.setAttribute("cart", id);
            sessions.save(session);
            anonymous.add(session.getId());

            session = sessions.findById(session.getId());
            loggedIn.add(session.changeSessionId());
            session.setAttribute(USER, "user" + id);
            sessions.save(session);
            assert sessions.findById(anonymous.get(id)) == null : "the ID from before the login is still valid";

            String earlier = loggedIn.get(id / 2);
            List<Object> results = new ArrayList<>(List.of(describe(sessions.findById(earlier))));
            if (id % 8 == 1) {
                sessions.deleteById(earlier);
            }
            if (sessions instanceof FindByIndexNameSessionRepository<S> index) {
                assert id % 8 != 1 || earlier.equals(destroyed.poll(10, TimeUnit.SECONDS)) : "a logout's event is missing or wrong";
                results.add(index.findByPrincipalName("user" + id / 2).size());
            }
            System.out.println(results);
        }
        loggedIn.forEach(id -> System.out.println(describe(sessions.findById(id))));
        assert destroyed.isEmpty() : destroyed.size() + " events without a logout";
        long spurious = anonymous.stream().filter(id -> deletedKeys.contains("spring:session:sessions:expires:" + id)).count();
        assert spurious == 0 : spurious + " logins caused a del event";
    }

    private static String describe(Session session) {
        return session == null ? "logged out" : Arrays.<Object>asList(session.getAttribute(USER), session.getAttribute("cart")).toString();
    }
}
