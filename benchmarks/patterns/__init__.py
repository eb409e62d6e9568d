"""The usual ZeroMQ patterns on covey and on libzmq."""
