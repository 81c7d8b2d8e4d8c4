kinds=mclapply
. "${scenario%/*}/survive.sh"
