# Sequel: creating and altering tables, upserts, cursors, and schema introspection.
require "sequel"

db = Sequel.connect("postgres://postgres@127.0.0.1:#{ARGV[0]}/postgres")
db.extension :pg_array, :schema_dumper

def check(truth)
  raise "expected" unless truth
end

db.create_table(:authors) do
  primary_key :id
  String :name, null: false, unique: true
  column :tags, "text[]"
  Numeric :balance, size: [10, 2], default: 0
  check { balance >= 0 }
end
db.create_table(:books) do
  foreign_key :author_id, :authors, on_delete: :cascade
  Integer :pages
  index %i[author_id pages], unique: true
end
authors = db[:authors]
authors.import(%i[name], [["ann"], ["ben"]])
authors.insert_conflict(target: :name, update: { balance: 5 }).insert(name: "ann")
db[:books].insert(author_id: 1, pages: 2)
check authors.join(:books, author_id: :id).get(:balance) == 5
db.transaction(isolation: :serializable) { authors.for_update.first }
check authors.use_cursor(rows_per_fetch: 1).map(:name).sort == %w[ann ben]
begin
  authors.insert(name: "ann")
  raise "two authors of one name"
rescue Sequel::UniqueConstraintViolation
end
db.alter_table(:books) do
  add_column :title, :text
  set_column_type :pages, :bigint
  rename_column :title, :name
  add_constraint(:some, Sequel.lit("pages > 0"))
end
check db.schema(:authors).to_h[:balance][:ruby_default].zero?
check db.indexes(:books).values.first[:unique]
check db.foreign_key_list(:books).first[:on_delete] == :cascade
check db.check_constraints(:books).key?(:some)
check db.dump_schema_migration.include?("create_table(:authors,")
