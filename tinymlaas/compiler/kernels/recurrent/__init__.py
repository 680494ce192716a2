"""LSTM, GRU and SVDF."""
