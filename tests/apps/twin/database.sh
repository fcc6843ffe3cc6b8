# Starts a database, runs its own check, and adds numbered rows through one connection until SIGTERM.
#
#   database.sh postgres | mariadb | sqlite FILE
set -eu
kind=$1 file=${2:-}
is_stopping=
trap 'is_stopping=1' TERM

start_postgres() {
  export PGDATA=/var/lib/postgresql/data
  PATH=$(echo /usr/lib/postgresql/*/bin):$PATH
  [ -d $PGDATA ] || initdb --data-checksums
  pg_ctl start -t 300 -o '-c jit=off'
}
check_postgres() { pg_amcheck --install-missing --heapallindexed && echo ok; }
connect_postgres() { psql -qAt -v ON_ERROR_STOP=1; }
stop_postgres() { pg_ctl stop; }

start_mariadb() {
  install -d -o mysql /run/mysqld
  [ -d /var/lib/mysql/mysql ] || mariadb-install-db --user=mysql --skip-test-db
  mariadbd --user=mysql &
  server=$!
  until mariadb -e 'create database if not exists twin'; do kill -0 $server; sleep 0.5; done
}
check_mariadb() { mariadb -Ne 'check table twin.entries extended' | cut -f4; }
connect_mariadb() { mariadb -N --unbuffered twin; }
stop_mariadb() { kill $server && wait $server; }

start_sqlite() { sqlite3 "$file" 'pragma journal_mode = wal'; }
check_sqlite() { sqlite3 "$file" 'pragma integrity_check'; }
connect_sqlite() { sqlite3 -bail "$file"; }
stop_sqlite() { :; }

# Sends statements that return one line, and puts that into `answer`.
ask() {
  echo "$1;" >&"${client[1]}"
  read -r answer <&"${client[0]}"
}

"start_$kind"
coproc client { "connect_$kind"; }
ask 'create table if not exists entries (id integer primary key); select coalesce(max(id), 0) from entries'
row=$answer
ask "select $row - count(*) from entries"
echo "gaps between rows: $answer" >&3
echo "check:" $("check_$kind" 2>&1) >&3
echo "found: $row" >&3

pace=calm
until [ "$is_stopping" ]; do
  row=$((row + 1))
  ask "insert into entries values ($row); select 1"
  echo "row: $row" >&3
  if read -rt 0 <&3; then read -r pace <&3; fi
  # The client is silent now, so this sleeps without starting a process.
  [ "$pace" = busy ] || read -rt 0.1 <&"${client[0]}" || true
done

client_pid=$client_PID
exec {client[1]}>&-
wait "$client_pid"
"stop_$kind"
echo "stop: finished" >&3
