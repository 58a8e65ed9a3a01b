// Sequelize: schema synchronization, JSON and array queries, row locks, and the query interface.
const assert = require("node:assert");
const { DataTypes, Op, Sequelize } = require("sequelize");

async function main() {
  const db = new Sequelize(`postgresql://postgres@127.0.0.1:${process.argv[2]}/postgres`, { logging: false });
  const User = db.define("user", {
    name: { type: DataTypes.STRING(50), allowNull: false, unique: true },
    mood: DataTypes.ENUM("sad", "ok"),
    tags: DataTypes.ARRAY(DataTypes.STRING),
    more: DataTypes.JSONB,
    price: { type: DataTypes.DECIMAL(10, 2), defaultValue: 1 },
  }, { indexes: [{ fields: ["mood", { name: "price", order: "DESC" }] }, { using: "gin", fields: ["more"] }] });
  const Post = db.define("post", { title: DataTypes.TEXT, at: DataTypes.DATE });
  User.hasMany(Post, { onDelete: "CASCADE" });
  Post.belongsTo(User);
  await db.sync();
  for (let i = 0; i < 2; i++) await db.sync({ alter: true });

  const posts = [{ title: "t", at: new Date() }];
  const ann = await User.create({ name: "ann", mood: "ok", tags: ["x"], more: { a: { b: 1 } }, posts }, { include: [Post] });
  await User.bulkCreate([{ name: "ben" }, { name: "cid" }], { returning: true });
  await User.upsert({ name: "ben", mood: "sad" });
  assert.equal(await User.count({ where: { "more.a.b": 1 } }), 1);
  const [found] = await User.findAll({ include: Post, where: { tags: { [Op.contains]: ["x"] } } });
  assert.equal(found.posts.length, 1);
  await db.transaction(async (transaction) => {
    const locked = await User.findByPk(ann.id, { lock: true, transaction });
    await locked.increment("price", { by: 2, transaction });
  });
  await assert.rejects(User.create({ name: "ann" }), { name: "SequelizeUniqueConstraintError" });
  await assert.rejects(Post.create({ title: "x", userId: 999 }), { name: "SequelizeForeignKeyConstraintError" });

  const schema = db.getQueryInterface();
  assert.equal((await schema.describeTable("users")).price.type, "NUMERIC");
  // Each alteration adds another copy of the unique constraint, as it does on PostgreSQL.
  assert.equal((await schema.showIndex("users")).length, 6);
  assert.equal((await schema.getForeignKeyReferencesForTable("posts"))[0].referencedTableName, "users");
  await schema.addColumn("posts", "likes", { type: DataTypes.INTEGER, defaultValue: 3 });
  await schema.changeColumn("posts", "likes", { type: DataTypes.BIGINT, allowNull: false });
  await schema.renameColumn("posts", "likes", "stars");
  await schema.removeColumn("posts", "stars");
  await schema.addConstraint("posts", { fields: ["title"], type: "unique", name: "post_title" });
  await schema.removeConstraint("posts", "post_title");
  await User.truncate({ cascade: true, restartIdentity: true });
  assert.equal(await Post.count(), 0);
  await db.close();
}

main().catch((error) => {
  console.error(error.sql, error);
  process.exit(1);
});
