# Sourced by the scripts that need BOLT. Unpacks Debian 12's packages in a temporary directory,
# enters it, and defines the command `bolt`.
work=$(mktemp -d)
trap 'rm -rf "$work"' EXIT
cd "$work"
apt-get download -qq {bolt-22,libbolt-22-dev}='1:22.1.8-1~deb12u1' 2> /dev/null
for package in *.deb; do dpkg -x "$package" .; done
bolt() { "$work/usr/lib/llvm-22/bin/llvm-bolt" "$@"; }
