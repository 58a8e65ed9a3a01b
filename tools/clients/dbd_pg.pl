# DBD::Pg: arrays, COPY, savepoints, and catalog queries.
use strict;
use warnings;
use DBI;
use DBD::Pg;

my %options = (RaiseError => 1, AutoCommit => 0, PrintError => 0);
my $db = DBI->connect("dbi:Pg:dbname=postgres;host=127.0.0.1;port=$ARGV[0]", "postgres", "", \%options);
$db->do("CREATE TABLE sample (id serial PRIMARY KEY, name text UNIQUE, marks int[])");
my $insert = $db->prepare("INSERT INTO sample (name, marks) VALUES (?, ?)");
$insert->execute("name $_", [ $_, 2 ]) for 1 .. 20;
$db->commit;
my $rows = $db->selectall_arrayref("SELECT * FROM sample WHERE name LIKE ? ORDER BY id", { Slice => {} }, "name 1%");
die "rows" unless @$rows == 11 && $rows->[0]{marks}[1] == 2;

my @columns = map { $_->[3] } @{ $db->column_info(undef, "public", "sample", "%")->fetchall_arrayref };
die "columns: @columns" unless "@columns" eq "id name marks";
die "key" unless join(",", $db->primary_key(undef, "public", "sample")) eq "id";
die "indexes" unless @{ $db->statistics_info(undef, "public", "sample", 0, 0)->fetchall_arrayref } == 3;
die "tables" unless @{ $db->table_info("", "public", "%", "TABLE")->fetchall_arrayref } == 1;
die "last id" unless $db->last_insert_id(undef, "public", "sample", undef) == 20;

$db->pg_savepoint("before");
die "two of one name" if eval { $db->do("INSERT INTO sample (name) VALUES ('name 1')") };
die $db->state unless $db->state eq "23505";
$db->pg_rollback_to("before");
$db->do("COPY sample (name) FROM STDIN");
$db->pg_putcopydata("copied\n");
$db->pg_putcopyend;
$db->commit;
die "copied" unless $db->selectrow_array("SELECT count(*) FROM sample") == 21;
$db->disconnect;
