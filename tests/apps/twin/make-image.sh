# Prints a tree for `docker import` with the witness, and this machine's bash, sleep and sqlite3.
set -euo pipefail
tree=$(mktemp -d)
trap 'rm -rf "$tree"' EXIT
chmod 755 "$tree"
mkdir "$tree"/{bin,tmp}
cc -pthread -o "$tree/bin/witness" "$(dirname "$0")/witness.c"
cp $(type -P bash sleep sqlite3) "$tree/bin"
cp --parents $(ldd "$tree"/bin/* | grep -oP '/\S+(?= \(0x)' | sort -u) "$tree"
tar -C "$tree" -c .
