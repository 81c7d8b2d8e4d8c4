# Shared mappings, and programs that are overwritten while they run.
. "${scenario%/*}/common.sh"
target 2
work tester
as tester python3 $T/mappings.py
