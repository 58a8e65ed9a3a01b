"""Logs in with psycopg, using channel binding, and sends a cancel request."""

import os

import psycopg

try:
    connection = psycopg.connect(
        host="127.0.0.1",
        port=os.environ["PORT"],
        user="ann",
        dbname="postgres",
        password=os.environ["PASSWORD"],
        sslmode="verify-full",
        sslrootcert=os.environ["ROOT"],
        channel_binding="require",
    )
    user = connection.execute("SELECT session_user").fetchone()[0]
    connection.cancel_safe()
    print(user)
except psycopg.OperationalError as error:
    raise SystemExit(str(error))
