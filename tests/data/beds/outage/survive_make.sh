kinds=make
. "${scenario%/*}/survive.sh"
