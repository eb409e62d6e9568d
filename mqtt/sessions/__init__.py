"""The clients of a broker: who may connect, what they subscribe to, and what is queued for them."""
