// Checks the PostgreSQL listener with the JDBC driver. Run by tests/python/sql_clients.py.

import java.sql.DriverManager;
import java.sql.ResultSet;
import java.sql.SQLException;
import java.sql.Timestamp;
import java.util.ArrayList;
import java.util.List;

public class SqlClient {
    public static void main(String[] arguments) throws SQLException {
        try (var connection = DriverManager.getConnection(arguments[0], "java", System.getenv("PGPASSWORD"))) {
            assert connection.isValid(60);
            var metadata = connection.getMetaData();
            assert column(metadata.getSchemas(), "TABLE_SCHEM").contains("public");
            var tables = column(metadata.getTables(null, "public", "%", new String[] {"TABLE"}), "TABLE_NAME");
            assert tables.containsAll(List.of("devices", "telemetry", "telemetry_1h")) : tables;
            assert column(metadata.getColumns(null, "public", "telemetry", "%"), "COLUMN_NAME").contains("temperature");
            assert column(metadata.getPrimaryKeys(null, "public", "telemetry"), "COLUMN_NAME").isEmpty();
            assert !metadata.getIndexInfo(null, "public", "telemetry", false, true).next();
            assert !metadata.getImportedKeys(null, "public", "telemetry").next();

            var statement = connection.prepareStatement(
                "SELECT seq, time, temperature FROM telemetry WHERE device = ? AND time > ? AND seq = ? AND ?");
            // After five executions, the driver switches to a named statement and binary results.
            for (int seq = 1; seq <= 8; seq++) {
                statement.setString(1, "pump-1");
                statement.setTimestamp(2, new Timestamp(0));
                statement.setInt(3, seq);
                statement.setBoolean(4, true);
                var rows = statement.executeQuery();
                assert rows.next() && rows.getLong(1) == seq && rows.getDouble(3) > 0;
                assert rows.getTimestamp(2).getTime() >= Long.parseLong(arguments[1]);
                assert rows.getMetaData().getColumnTypeName(2).equals("timestamptz") && !rows.next();
            }

            connection.setAutoCommit(false);
            var paged = connection.createStatement();
            paged.setFetchSize(100);
            assert column(paged.executeQuery("SELECT n FROM generate_series(1, 1000) n"), "n").size() == 1000;
            connection.commit();
        }
    }

    static List<String> column(ResultSet rows, String name) throws SQLException {
        var values = new ArrayList<String>();
        while (rows.next()) {
            values.add(rows.getString(name));
        }
        return values;
    }
}
