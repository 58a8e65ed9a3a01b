// pgjdbc: batches, incremental fetches, generated keys, COPY, and DatabaseMetaData queries.

import java.io.StringReader;
import java.math.BigDecimal;
import java.sql.Connection;
import java.sql.DatabaseMetaData;
import java.sql.DriverManager;
import java.sql.PreparedStatement;
import java.sql.ResultSet;
import java.sql.SQLException;
import java.sql.Statement;
import java.util.ArrayList;
import java.util.List;
import org.postgresql.PGConnection;

class Pgjdbc {
    static void check(Object found, Object expected) {
        if (!expected.equals(found)) throw new AssertionError(found + ", not " + expected);
    }

    static List<String> column(ResultSet rows, String name) throws SQLException {
        List<String> values = new ArrayList<>();
        while (rows.next()) values.add(rows.getString(name));
        return values;
    }

    public static void main(String[] arguments) throws Exception {
        String url = "jdbc:postgresql://127.0.0.1:" + arguments[0] + "/postgres?user=postgres";
        try (Connection connection = DriverManager.getConnection(url); Statement statement = connection.createStatement()) {
            statement.execute("CREATE TABLE orders (id serial PRIMARY KEY, customer text NOT NULL, total numeric(10, 2))");
            statement.execute("CREATE INDEX orders_customer ON orders (customer, id)");
            connection.setAutoCommit(false);
            String insert = "INSERT INTO orders (customer, total) VALUES (?, ?)";
            try (PreparedStatement order = connection.prepareStatement(insert, Statement.RETURN_GENERATED_KEYS)) {
                for (int i = 1; i <= 1000; i++) {
                    order.setString(1, "customer " + i % 10);
                    order.setBigDecimal(2, BigDecimal.valueOf(i));
                    order.addBatch();
                }
                check(order.executeBatch().length, 1000);
                check(column(order.getGeneratedKeys(), "id").size(), 1000);
            }
            connection.commit();
            try (PreparedStatement orders = connection.prepareStatement("SELECT * FROM orders WHERE total > ? ORDER BY id")) {
                orders.setFetchSize(64);
                orders.setInt(1, 500);
                check(column(orders.executeQuery(), "total").size(), 500);
            }
            connection.rollback();
            long copied = connection.unwrap(PGConnection.class).getCopyAPI()
                .copyIn("COPY orders (customer, total) FROM STDIN CSV", new StringReader("a,1\nb,2\n"));
            check(copied, 2L);
            connection.commit();
            connection.setTransactionIsolation(Connection.TRANSACTION_SERIALIZABLE);

            DatabaseMetaData data = connection.getMetaData();
            check(column(data.getTables(null, "public", "%", new String[] {"TABLE"}), "TABLE_NAME"), List.of("orders"));
            check(column(data.getColumns(null, null, "orders", null), "COLUMN_NAME"), List.of("id", "customer", "total"));
            check(column(data.getPrimaryKeys(null, null, "orders"), "COLUMN_NAME"), List.of("id"));
            check(column(data.getIndexInfo(null, null, "orders", false, true), "COLUMN_NAME").size(), 3);
            check(column(data.getBestRowIdentifier(null, null, "orders", 0, false), "COLUMN_NAME"), List.of("id"));
            check(column(data.getImportedKeys(null, null, "orders"), "FK_NAME"), List.of());
            check(column(data.getExportedKeys(null, null, "orders"), "FK_NAME"), List.of());
            check(data.getSQLKeywords().isEmpty(), false);
            column(data.getSchemas(), "TABLE_SCHEM");
            column(data.getTypeInfo(), "TYPE_NAME");
            column(data.getFunctions(null, null, "%"), "FUNCTION_NAME");
            column(data.getProcedures(null, null, "%"), "PROCEDURE_NAME");
            column(data.getTablePrivileges(null, null, "orders"), "GRANTEE");
            column(data.getColumnPrivileges(null, null, "orders", null), "GRANTEE");
            column(data.getUDTs(null, null, "%", null), "TYPE_NAME");
            column(data.getClientInfoProperties(), "NAME");
            connection.commit();
        }
    }
}
