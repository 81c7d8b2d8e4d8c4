kinds="pool executor commands threads" implied=yes losses=2
. "${scenario%/*}/survive.sh"
