kinds="pool executor joblib commands" survive= losses=3
export PAUSE=1
. "${scenario%/*}/survive.sh"
