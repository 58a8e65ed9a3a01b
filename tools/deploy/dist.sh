#!/usr/bin/env bash
# Packages a binary built from this checkout as a tarball, a wheel and a Debian package. Needs
# dpkg-dev and Python.
#
# Usage: dist.sh BINARY OUTPUT_DIRECTORY
set -euo pipefail
umask 022
binary=$(realpath "$1")
mkdir -p "$2"
out=$(realpath "$2")
deploy=$(realpath "$(dirname "$0")")
repository=$deploy/../..
version=$("$binary" --version | cut -d' ' -f2)
# A fixed time makes the archives depend only on their contents.
SOURCE_DATE_EPOCH=${SOURCE_DATE_EPOCH:-$(git -C "$repository" log -1 --format=%ct 2> /dev/null || date +%s)}
export SOURCE_DATE_EPOCH
work=$(mktemp -d)
trap 'rm -rf "$work"' EXIT
cd "$work"

# Writes standard input to a file, creating its directory.
write() { mkdir -p "$(dirname "$1")" && cat > "$1"; }

root=debian/tmp
share=$root/usr/share
mkdir -p $root/usr/bin $root/DEBIAN
# Keep the symbols, so that backtraces have function names.
# BOLT's output has no debug information, and a layout that GNU strip does not preserve.
install "$binary" $root/usr/bin/cairn
[[ $(readelf --sections --wide "$binary") == *.note.bolt_info* ]] || strip --strip-debug $root/usr/bin/cairn
"$binary" generate man $share/man/man1
gzip -9n $share/man/man1/*
"$binary" generate completions bash | write $share/bash-completion/completions/cairn
"$binary" generate completions zsh | write $share/zsh/vendor-completions/_cairn
"$binary" generate completions fish | write $share/fish/vendor_completions.d/cairn.fish
python3 -X utf8 "$deploy/notices.py" | gzip -9n | write $share/doc/cairn/third-party-licenses.gz
gzip -9n < "$repository/CHANGELOG.md" | write $share/doc/cairn/changelog.gz

name=cairn-$version-linux-$(uname -m)
cp -rl $root/usr "$name"
cp "$repository/LICENSE" "$deploy"/cairn.{service,toml} "$name/share/doc/cairn"
tar --sort=name --mtime="@$SOURCE_DATE_EPOCH" --owner=0 --group=0 -czf "$out/$name.tar.gz" "$name"

wheel=$(python3 "$deploy/build_wheel.py" $root/usr/bin/cairn "$version" "$out" \
  "$repository/LICENSE" $share/doc/cairn/third-party-licenses.gz)

write $root/lib/systemd/system/cairn.service < "$deploy/cairn.service"
write $root/etc/cairn/cairn.toml < "$deploy/cairn.toml"
echo /etc/cairn/cairn.toml > $root/DEBIAN/conffiles
install "$deploy"/debian/{postinst,prerm,postrm} $root/DEBIAN
cp "$deploy/debian/copyright" $share/doc/cairn
cp "$deploy/debian/control" debian
# In Debian's ordering, a pre-release follows a tilde.
debian_version=${version/-/\~}-1
cat > debian/changelog << END
cairn ($debian_version) unstable; urgency=medium

  * Package version $version.

 -- $(sed -n 's/^Maintainer: //p' debian/control)  $(date -uRd "@$SOURCE_DATE_EPOCH")
END
gzip -9n < debian/changelog > $share/doc/cairn/changelog.Debian.gz
dpkg-shlibdeps $root/usr/bin/cairn
dpkg-gencontrol
package=cairn_${debian_version}_$(dpkg --print-architecture).deb
dpkg-deb --root-owner-group -Zgzip -z6 --build $root "$out/$package"

cd "$out"
sha256sum "$name.tar.gz" "$wheel" "$package" | tee SHA256SUMS
