# ActiveRecord: migrations under an advisory lock, associations, batches, and constraint violations.
require "active_record"

ActiveRecord::Base.establish_connection(
  adapter: "postgresql", host: "127.0.0.1", port: ARGV[0], username: "postgres", database: "postgres"
)
ActiveRecord::Migration.verbose = false

class CreateShop < ActiveRecord::Migration[6.1]
  def change
    create_table :shops do |t|
      t.string :name, null: false, index: { unique: true }
      t.timestamps
    end
    create_table :items do |t|
      t.references :shop, foreign_key: true
      t.decimal :price, precision: 10, scale: 2
      t.integer :stock, default: 0
      t.jsonb :more
    end
  end
end

class AddNote < ActiveRecord::Migration[6.1]
  def change
    add_column :items, :note, :text
    add_index :items, %i[shop_id price], order: { price: :desc }
  end
end

class Shop < ActiveRecord::Base
  has_many :items, dependent: :destroy
end

class Item < ActiveRecord::Base
  belongs_to :shop
end

def check(truth)
  raise "expected" unless truth
end

migrations = [CreateShop.new("create_shop", 1), AddNote.new("add_note", 2)]
schema = ActiveRecord::Base.connection.schema_migration
2.times { ActiveRecord::Migrator.new(:up, migrations, schema).migrate }
check ActiveRecord::Migrator.current_version == 2

shops = 3.times.map { |i| Shop.create!(name: "shop #{i}") }
Item.insert_all((0...300).map { |i| { shop_id: shops[i % 3].id, price: i, more: { "n" => i } } })
check shops[0].items.sum(:price) == (0...300).step(3).sum
check Shop.joins(:items).group(:name).order(:name).count.values == [100, 100, 100]
check Item.find_each(batch_size: 50).count == 300
Item.transaction do
  item = Item.lock.order(:id).first
  item.update!(stock: 5, note: "counted")
  raise ActiveRecord::Rollback
end
check Item.where.not(note: nil).none?
begin
  Shop.create!(name: "shop 1")
  raise "two shops of one name"
rescue ActiveRecord::RecordNotUnique
end
check Item.where("price > ?", 290).explain.include?("QUERY PLAN")
shops[0].destroy
check Item.count == 200
check ActiveRecord::Base.connection.indexes("items").map(&:columns).include?(%w[shop_id price])
check ActiveRecord::Base.connection.foreign_keys("items").map(&:to_table) == ["shops"]
