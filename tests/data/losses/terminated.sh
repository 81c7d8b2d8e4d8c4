start --workers --no-survive -L -h $python $data/terminated.py; lose; ends 0; prints terminated
start --workers --no-survive -L -h $python $data/callback.py lost; lose; ends 0; prints "called terminated"
for option in --no-survive --retry-tasks; do
    start --workers $option -L -h $python $data/callback.py large; ends 0; prints "called terminated"
done
