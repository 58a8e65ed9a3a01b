#!/usr/bin/env bash
# psycopg 3.3.10 with its binary package and PostgreSQL 18.6: over TLS, a poll for notifications
# returns only one of those that have arrived.
#
# A client that calls `notifies(timeout=0)` now and then expects everything that is waiting, and
# gets it without TLS. The call makes libpq read once. With TLS, one read returns one record, and
# the server sends the notification of each commit in its own record. Such a client therefore falls
# ever further behind once TLS is on, without an error, if commits are more frequent than polls.
#
# Observed, after 20 commits:
#   sslmode=disable: the first poll returns 20
#   sslmode=require: the first poll returns 1
set -euo pipefail
conda_version=18.6
. "$(dirname "$0")/server.sh"

"${as[@]}" $bin/openssl req -x509 -newkey rsa:2048 -nodes -subj /CN=localhost \
  -keyout data/server.key -out data/server.crt 2>openssl.log
python3 -m venv venv
venv/bin/pip install -q --disable-pip-version-check 'psycopg[binary]==3.3.10'
port=$(python3 -c 'import socket; print(socket.create_server(("127.0.0.1", 0)).getsockname()[1])')
"${as[@]}" $bin/pg_ctl -D data -l log -o "-k $dir -p $port -c listen_addresses=127.0.0.1 -c ssl=on" -w restart >start

cat >poll.py <<'END'
import time
import psycopg

for mode in "disable", "require":
    with psycopg.connect(autocommit=True) as writer, psycopg.connect(host="127.0.0.1", sslmode=mode, autocommit=True) as listener:
        listener.execute("LISTEN news")
        for number in range(20):
            writer.execute(f"NOTIFY news, '{number}'")
            # The listener's backend would send the commits of a burst together.
            time.sleep(0.2)
        print(f"sslmode={mode}: the first poll returns {len(list(listener.notifies(timeout=0)))}")
END

PGPORT=$port venv/bin/python poll.py | tee seen
diff - seen <<'END'
sslmode=disable: the first poll returns 20
sslmode=require: the first poll returns 1
END
