start --workers --no-survive -L -h $python $data/terminated.py; lose; ends 0; prints terminated
