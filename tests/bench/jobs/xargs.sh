# Usage: sh xargs.sh TASKS. Runs a short computation for each task, one for each CPU at a time.
seq "$1" | xargs -n1 -P"$(nproc)" perl -le '$x = shift; $x = $x * 48271 % 2147483647 for 1 .. 4e6; print $x' | sort
