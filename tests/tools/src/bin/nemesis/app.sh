#!/bin/sh
# The program of every container. Under the names `who` and `add` it is a CGI script of its own web server.
# Each line that it writes to the pipe /shared/witness is an event for witness.rs.
service=$DUNLIN_STACK/$DUNLIN_SERVICE
report() { echo "$*" >/shared/witness; }
reply() { printf 'Content-Type: text/plain\r\n\r\n%s %s %s\n' "$service" "$DUNLIN_ALLOC" "$*"; }

case ${0##*/} in
who) reply; exit ;;
# The first newline ends a row that a full disk or a power cut has torn.
add) printf '\n%s\n' "$QUERY_STRING" >>/data/rows && sync /data/rows && reply stored; exit ;;
esac

read -r run </proc/sys/kernel/random/uuid
run=${run%%-*}
trap 'exit 0' TERM
case $DUNLIN_SERVICE in
web | client | leader) ;;
*) report open "$service" "$(cat /data/rows 2>/dev/null | grep -c "$DUNLIN_SERVICE\.")" ;;
esac
# Every service answers, so that a request to a wrong address shows.
httpd -f -p 80 -h /www &

case $DUNLIN_SERVICE in
client)
  count=0
  while :; do
    for name in "$@"; do
      count=$((count + 1))
      [ "$name" = web ] && script=who || script=add
      answer=$(timeout 3 wget -qO- "http://$name/cgi-bin/$script?$name.$run.$count" 2>/dev/null) &&
        report answer "$DUNLIN_STACK/$name" "$name.$run.$count" "$answer"
      sleep 0.5
    done
  done ;;
leader)
  # It works until it is killed, so that only dunlin keeps two leaders apart.
  trap '' TERM
  while :; do report lead "$run" "$DUNLIN_NODE" "$DUNLIN_EPOCH"; sleep 0.2; done ;;
esac
wait
