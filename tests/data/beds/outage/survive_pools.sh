kinds="threads pool executor joblib"
. "${scenario%/*}/survive.sh"
