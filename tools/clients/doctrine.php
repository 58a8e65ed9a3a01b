<?php
// PDO and Doctrine: a scrollable cursor, schema creation and introspection, constraint violations.
require_once "/usr/share/php/Doctrine/DBAL/autoload.php";

use Doctrine\DBAL\DriverManager;
use Doctrine\DBAL\Exception\ForeignKeyConstraintViolationException;
use Doctrine\DBAL\Schema\Schema;

function check(bool $truth): void
{
    $truth || throw new Exception("expected");
}

$port = $argv[1];
$pdo = new PDO("pgsql:host=127.0.0.1;port=$port;dbname=postgres", "postgres");
$pdo->exec("CREATE TABLE sample (id serial PRIMARY KEY, name text)");
$insert = $pdo->prepare("INSERT INTO sample (name) VALUES (:name)");
foreach (range(1, 5) as $i) {
    $insert->execute([":name" => "name $i"]);
}
check($pdo->lastInsertId("sample_id_seq") == 5);
$rows = $pdo->prepare("SELECT * FROM sample ORDER BY id", [PDO::ATTR_CURSOR => PDO::CURSOR_SCROLL]);
$rows->execute();
check($rows->fetch(PDO::FETCH_ASSOC, PDO::FETCH_ORI_LAST)["name"] === "name 5");
$pdo->exec("DROP TABLE sample");

$connection = DriverManager::getConnection(
    ["driver" => "pdo_pgsql", "host" => "127.0.0.1", "port" => $port, "user" => "postgres", "dbname" => "postgres"]
);
$schema = new Schema();
$person = $schema->createTable("person");
$person->addColumn("id", "integer", ["autoincrement" => true]);
$person->addColumn("name", "string", ["length" => 50, "default" => "x'y", "comment" => "whose"]);
$person->addColumn("balance", "decimal", ["precision" => 10, "scale" => 2, "default" => "0"]);
$person->addColumn("more", "json", ["notnull" => false]);
$person->addColumn("born", "datetimetz", ["default" => "CURRENT_TIMESTAMP"]);
$person->setPrimaryKey(["id"]);
$person->addUniqueIndex(["name"]);
$letter = $schema->createTable("letter");
$letter->addColumn("sender", "integer");
$letter->addForeignKeyConstraint("person", ["sender"], ["id"], ["onDelete" => "CASCADE"]);
$platform = $connection->getDatabasePlatform();
foreach ($schema->toSql($platform) as $statement) {
    $connection->executeStatement($statement);
}
$manager = $connection->createSchemaManager();
$changes = $manager->createComparator()->compareSchemas($manager->introspectSchema(), $schema);
$left = array_filter($changes->toSql($platform), fn($statement) => !preg_match("/SEQUENCE|SCHEMA/", $statement));
check($left === []);
$connection->transactional(fn($connection) => $connection->insert("person", ["name" => "ann"]));
try {
    $connection->insert("letter", ["sender" => 99]);
    check(false);
} catch (ForeignKeyConstraintViolationException) {
}
