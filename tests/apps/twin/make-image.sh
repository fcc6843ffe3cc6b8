# Prints a tree for `docker import` with the witness, the probe, and the programs of this machine that they need.
set -euo pipefail
tree=$(mktemp -d)
trap 'rm -rf "$tree"' EXIT
chmod 755 "$tree"
mkdir "$tree"/{bin,tmp}
mkdir -m 1777 "$tree/files"
cc -pthread -o "$tree/bin/witness" "$(dirname "$0")/witness.c"
cp $(type -P bash flock sleep sqlite3) "$tree/bin"
cp --parents $(ldd "$tree"/bin/* | grep -oP '/\S+(?= \(0x)' | sort -u) "$tree"
cp "$(dirname "$0")/report.sh" "$tree"
install "$(dirname "$0")/probe.sh" "$tree/bin/probe"
cp "$(type -P busybox)" "$tree/bin"
for program in cat httpd ls rm sh sync timeout touch true wc wget; do ln -s busybox "$tree/bin/$program"; done
tar -C "$tree" -c .
