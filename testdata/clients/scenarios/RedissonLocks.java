import java.nio.charset.StandardCharsets;
import java.util.ArrayList;
import java.util.List;
import java.util.Scanner;
import java.util.UUID;
import org.redisson.Redisson;
import org.redisson.api.RLock;
import org.redisson.api.RTransaction;
import org.redisson.api.RedissonClient;
import org.redisson.api.TransactionOptions;
import org.redisson.config.Config;

/** Redisson's locks, read/write locks and transactions, while its watchdog renews 900 other locks. */
final class RedissonLocks {
    public static void main(String[] args) throws InterruptedException {
        System.out.println(Redisson.class.getPackage().getImplementationVersion());
        RedissonClient client = connect();
        RedissonClient rival = connect();

        // Each holder renews every 10 seconds. With their starts 2 seconds apart, a renewal meets the failover.
        List<RLock> held = new ArrayList<>();
        List<RLock> contested = new ArrayList<>();
        for (int first = 0; first < 300; first += 60) {
            RedissonClient holder = connect();
            for (int i = first; i < first + 60; i++) {
                for (String name : List.of(uuid("held", i), "user:" + i + ":lock")) {
                    held.add(holder.getLock(name));
                    contested.add(rival.getLock(name));
                }
                var shared = holder.getReadWriteLock(uuid("shared", i));
                held.add(i % 2 == 0 ? shared.readLock() : shared.writeLock());
                contested.add(rival.getReadWriteLock(uuid("shared", i)).writeLock());
            }
            held.subList(3 * first, held.size()).forEach(RLock::lock);
            Thread.sleep(2000);
        }

        for (Scanner ids = new Scanner(System.in); ids.hasNextInt(); ) {
            int id = ids.nextInt();
            System.out.println(List.of(
                    lock(client, rival, uuid("lock", id)),
                    lock(client, rival, "user:" + (id + 300) + ":lock"),
                    readWrite(client, rival, uuid("document", id)),
                    transact(client, id)));
        }

        Thread.sleep(35_000); // longer than the lease, so that only renewals after the failover count
        long taken = contested.stream().filter(RLock::tryLock).count();
        assert taken == 0 : "a rival took " + taken + " of " + held.size() + " held locks";
        held.forEach(RLock::unlock);
        System.out.println(contested.stream().filter(RLock::tryLock).count() + " locks were released");
        System.exit(0);
    }

    private static RedissonClient connect() {
        Config config = new Config();
        config.useSingleServer().setAddress("redis://" + System.getenv("ADDR"));
        return Redisson.create(config);
    }

    private static String uuid(String kind, int id) {
        return UUID.nameUUIDFromBytes((kind + id).getBytes(StandardCharsets.UTF_8)).toString();
    }

    private static List<Object> lock(RedissonClient client, RedissonClient rival, String name) {
        RLock lock = client.getLock(name);
        lock.lock();
        boolean taken = rival.getLock(name).tryLock();
        lock.unlock();
        return List.of(taken, lock.isLocked());
    }

    private static List<Object> readWrite(RedissonClient client, RedissonClient rival, String name) {
        var mine = client.getReadWriteLock(name);
        var theirs = rival.getReadWriteLock(name);
        mine.readLock().lock();
        List<Object> results = new ArrayList<>(List.of(theirs.writeLock().tryLock(), theirs.readLock().tryLock()));
        theirs.readLock().unlock();
        mine.readLock().unlock();
        mine.writeLock().lock();
        results.add(theirs.readLock().tryLock());
        mine.writeLock().unlock();
        return results;
    }

    /** Writes a bucket or a map, rolls back every fifth transaction, and reads an earlier result. */
    private static String transact(RedissonClient client, int id) {
        RTransaction transaction = client.createTransaction(TransactionOptions.defaults());
        if (id % 2 == 0) {
            transaction.getBucket(uuid("order", id)).set(id);
        } else {
            transaction.getMap(uuid("order", id)).put("total", id);
        }
        if (id % 5 == 0) {
            transaction.rollback();
        } else {
            transaction.commit();
        }
        String earlier = uuid("order", id / 2);
        return String.valueOf(id / 2 % 2 == 0 ? client.getBucket(earlier).get() : client.getMap(earlier).readAllMap());
    }
}
