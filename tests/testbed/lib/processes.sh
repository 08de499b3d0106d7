# Starts daemons, and ends them by their pid.
# shellcheck shell=bash disable=SC2154 # `testbed` has the settings, and sources this file.

# When a living process was born, in clock ticks since boot. A pid file holds pid
# and birth, so that a pid which now belongs to somebody else is never signalled.
# A zombie is dead: its parent, this machine's PID 1, may take its time.
born() {
  local stat
  stat=$(cat "/proc/$1/stat" 2>/dev/null) || return 1
  # shellcheck disable=SC2086 # The line is split into its fields.
  set -- ${stat##*) }
  [ "$1" != Z ] && echo "${20}"
}

# The pid of a daemon that we started and that still runs.
pid_of() {
  local pid birth
  read -r pid birth 2>/dev/null <"$run/pid/$1" || return 1
  [ "$(born "$pid")" = "$birth" ] && echo "$pid"
}

# daemon NAME COMMAND...: start it, unless it runs, detached from this terminal.
daemon() {
  local daemon=$1 pid
  shift
  pid_of "$daemon" >/dev/null && return
  setsid "$@" </dev/null >>"$run/log/$daemon.log" 2>&1 9>&- &
  pid=$!
  echo "$pid $(born $pid)" >"$run/pid/$daemon"
}

# end NAME [SIGNAL]: signal a daemon (default KILL) and wait until it is gone.
end() {
  local pid
  if pid=$(pid_of "$1"); then
    kill -s "${2:-KILL}" "$pid" 2>/dev/null || true
    while pid_of "$1" >/dev/null; do sleep 0.05; done
  fi
  rm -f "$run/pid/$1"
}

# until SECONDS COMMAND...: try it until it works.
until_ok() {
  local deadline=$((SECONDS + $1))
  shift
  until "$@" >/dev/null 2>&1; do
    [ $SECONDS -lt $deadline ] || return 1
    sleep 0.2
  done
}
