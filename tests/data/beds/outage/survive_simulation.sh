kinds=simulation
. "${scenario%/*}/survive.sh"
