kinds=simulation losses=2
. "${scenario%/*}/survive.sh"
