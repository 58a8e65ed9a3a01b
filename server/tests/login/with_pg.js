// Logs in with node-postgres, using channel binding.
const fs = require("fs");
const { Client } = require("pg");

const client = new Client({
  host: "127.0.0.1",
  port: Number(process.env.PORT),
  user: "ann",
  database: "postgres",
  password: process.env.PASSWORD,
  ssl: { ca: fs.readFileSync(process.env.ROOT) },
  enableChannelBinding: true,
});
client
  .connect()
  .then(() => client.query("SELECT session_user"))
  .then((result) => {
    console.log(result.rows[0].session_user);
    return client.end();
  })
  .catch((error) => {
    console.error(error.message);
    process.exit(1);
  });
