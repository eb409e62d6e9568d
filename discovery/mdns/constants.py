"""The constants of DNS messages (RFC 1035, sections 3.2 and 4.1.1; RFC 2782; RFC 3596)."""

TYPE_A = 1
TYPE_PTR = 12
TYPE_TXT = 16
TYPE_AAAA = 28
TYPE_SRV = 33
CLASS_IN = 1
FLAGS_QUERY = 0x0000
