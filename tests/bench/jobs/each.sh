# Usage: sh each.sh COUNT COMMAND... Runs the command COUNT times in turn.
count=$1
shift
for _ in $(seq "$count"); do "$@"; done
