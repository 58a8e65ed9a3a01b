// Takes a snapshot, streams changes, and restarts between and inside transactions.

import io.debezium.embedded.Connect;
import io.debezium.engine.DebeziumEngine;
import java.nio.file.Files;
import java.sql.DriverManager;
import java.util.*;
import java.util.concurrent.*;
import org.apache.kafka.connect.data.Struct;

public class Capture {
    static final Properties CONFIG = new Properties();

    public static void main(String[] args) throws Exception {
        var offsets = Files.createTempFile("debezium", ".offsets").toFile();
        offsets.deleteOnExit();
        CONFIG.putAll(Map.of(
            "name", "test", "topic.prefix", "test", "plugin.name", "pgoutput",
            "connector.class", "io.debezium.connector.postgresql.PostgresConnector",
            "database.hostname", "127.0.0.1", "database.port", args[0],
            "database.user", "postgres", "database.dbname", "postgres",
            "offset.storage.file.filename", offsets.getPath(), "offset.flush.interval.ms", "0"));
        var url = "jdbc:postgresql://127.0.0.1:" + args[0] + "/postgres?user=postgres";
        var sql = DriverManager.getConnection(url).createStatement();
        sql.execute("CREATE TYPE mood AS ENUM ('ok'); CREATE TABLE t (id int PRIMARY KEY, m mood, n numeric(5, 2))");
        sql.execute("INSERT INTO t VALUES (1, 'ok', 1.5)");
        expect(List.of("r1", "u1"), () -> sql.execute("UPDATE t SET n = 2"));
        // An update of the key is one change, from which Debezium makes two events with the same
        // position. If it stops between them, it loses the second, also with PostgreSQL.
        sql.execute("UPDATE t SET id = 2");
        sql.execute("INSERT INTO t SELECT generate_series(3, 3000)");
        sql.execute("BEGIN; UPDATE t SET id = -id WHERE id IN (3, 4); DELETE FROM t WHERE id = 2; INSERT INTO t VALUES (2); COMMIT");
        var created = java.util.stream.IntStream.rangeClosed(3, 3000).mapToObj(id -> "c" + id).toList();
        expect(List.of("d1", "c2"), () -> null);
        expect(created.subList(0, 10), () -> null);
        expect(created.subList(10, created.size()), () -> null);
        expect(List.of("d3", "c-3"), () -> null);
        expect(List.of("d4", "c-4", "d2"), () -> null);
        expect(List.of("c2"), () -> null);
        System.exit(0);
    }

    /** Runs the engine until it has stored these events. Calls `afterFirst` after the first one. */
    static void expect(List<String> expected, Callable<?> afterFirst) throws Exception {
        var found = new ArrayList<String>();
        var done = new CountDownLatch(1);
        var engine = DebeziumEngine.create(Connect.class).using(CONFIG).using((success, message, error) -> {
            if (error != null) error.printStackTrace();
            done.countDown();
        }).notifying((events, committer) -> {
            for (var event : events) {
                if (found.size() == expected.size()) break;
                if (event.value().value() instanceof Struct value) {
                    found.add(value.getString("op") + ((Struct) event.value().key()).get("id"));
                    if (found.size() == 1) new FutureTask<>(afterFirst).run();
                }
                committer.markProcessed(event);
            }
            committer.markBatchFinished();
            if (found.size() == expected.size()) done.countDown();
        }).build();
        new Thread(engine).start();
        done.await(120, TimeUnit.SECONDS);
        if (!found.equals(expected)) {
            System.err.printf("expected %.200s, found %.200s%n", expected, found);
            System.exit(1);
        }
        engine.close();
    }
}
