kinds="threads pool executor joblib commands"
. "${scenario%/*}/survive.sh"
