#!/usr/bin/env bash
# Installs, runs, reinstalls and purges the Debian package in a chroot without a network.
# Needs root and mmdebstrap. systemd checks the unit, but does not run it.
#
# Usage: test-package.sh PACKAGE
set -euo pipefail

if [ "$1" != --inside ]; then
  image=${XDG_CACHE_HOME:-$HOME/.cache}/cairn/debian.tar
  if [ ! -e "$image" ]; then
    mkdir -p "$(dirname "$image")"
    # Use the same release and mirrors as this machine.
    mapfile -t sources < <(find /etc/apt -name sources.list -o -name debian.sources)
    mmdebstrap --variant=apt --include=systemd,adduser,iproute2,postgresql-client --format=tar \
      '' "$image.new" "${sources[@]}"
    mv "$image.new" "$image"
  fi
  root=$(mktemp -d)
  trap 'rm -rf --one-file-system "$root"' EXIT
  tar -xf "$image" -C "$root"
  cp "$1" "$root/cairn.deb"
  cp "$0" "$root/test"
  unshare --net --pid --fork --root "$root" --mount-proc /test --inside
  echo "the package test passed"
  exit
fi

set -x
ip link set lo up
export CAIRN_CERTS_DIR=/root/certs
export PGHOST=127.0.0.1 PGPORT=26432 PGUSER=postgres PGSSLMODE=verify-full PGSSLROOTCERT=/root/certs/ca.crt
export PGSSLCERT=/root/certs/client.postgres.crt PGSSLKEY=/root/certs/client.postgres.key
sql() {
  timeout 60 sh -c 'until pg_isready -q; do sleep 0.5; done'
  psql -XAtc "$1"
}
unit=/lib/systemd/system/cairn.service
start_service() {
  install -d -m 700 -o cairn -g cairn /var/lib/cairn
  read -ra command < <(sed -n 's/^ExecStart=//p' $unit)
  setpriv --reuid cairn --regid cairn --clear-groups --reset-env "${command[@]}" &
}

dpkg --install /cairn.deb
systemd-analyze verify --man=no $unit
ls /usr/share/man/man1/cairn-start.1.gz
zgrep -c 'PostgreSQL Global Development Group' /usr/share/doc/cairn/third-party-licenses.gz
zgrep -ci rocksdb /usr/share/doc/cairn/third-party-licenses.gz
bash -c '. /usr/share/bash-completion/completions/cairn && complete -p cairn'
cairn cert create-ca
cairn cert create-node localhost
cairn cert create-client postgres
install -m 640 -g cairn /root/certs/{ca.crt,node.crt,node.key} /etc/cairn/certs
systemctl enable cairn
start_service
sql 'CREATE TABLE t AS SELECT 42'
kill $!
wait $!

echo '# edited' >> /etc/cairn/cairn.toml
dpkg --install /cairn.deb
dpkg --remove cairn
grep edited /etc/cairn/cairn.toml
dpkg --purge cairn
[ -z "$(find /etc /usr -name 'cairn*' ! -path /etc/cairn)" ]

# The store and the certificates survive a purge.
dpkg --install /cairn.deb
start_service
[ "$(sql 'TABLE t')" = 42 ]
