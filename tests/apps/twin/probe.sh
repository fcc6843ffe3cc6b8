#!/bin/bash
# A small service. It runs its arguments as commands, reports its start, and then runs each line that the test sends.
# Descriptor 3 leads to the test.
trap 'exit 0' TERM

report() { echo "$1: ${*:2}" >&3; }
end() { report exit "$1"; exit "$1"; }

# Reports the content of each file, and the names in each folder.
show() {
  local path content
  for path; do
    if [ -d "$path" ]; then content=$(ls "$path"); else content=$(cat "$path" 2>&1); fi
    report "$path" "${content:-empty}"
  done
}

# Shows a file once it has this content, or after half a minute.
await() { # file content
  local deadline=$((SECONDS + 30))
  until [ "$(cat "$1")" = "$2" ] || ((SECONDS > deadline)); do sleep 0.2; done
  show "$1"
}

serve() { httpd -p 8000 -h /etc; }
answers() { timeout 10 wget -qO /dev/null "http://$1:8000/hostname"; }
fetch() { if answers "$1"; then report "$1" answers; else report "$1" "does not answer"; fi; }

# The `healthcheck` of a service has to add a line to /files/checks.
wait_for_checks() { # count
  : >/files/checks
  until (($(wc -l </files/checks) >= $1)); do sleep 0.2; done
}

# Keeps a lock until the container ends, as a database does.
hold_lock() { exec 4>"$1" && flock 4; }
show_lock() { if flock --nonblock "$1" true; then report "$1" free; else report "$1" held; fi; }

if [ -e /files/used ]; then container=used; else container=new; fi
: >/files/used
sync /files/used

for order; do eval "$order"; done
# The test takes this line for the end of a start's report.
report container $container
while read -r order <&3; do eval "$order"; done
