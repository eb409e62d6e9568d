"""The file in which a broker keeps retained messages and persistent sessions."""
