"""What the responder leaves out of the messages that it sends."""

from zeroconf import DNSIncoming, DNSOutgoing, DNSPointer, DNSQuestion

from covey.discovery.mdns.constants import CLASS_IN, FLAGS_QUERY
from covey.discovery.mdns.responder import _with_only

KIND = "_ipp._tcp.local."
POINTER, SERVICE = 12, 33


def test_a_name_that_was_not_utf_8_does_not_stop_a_query():
    odd = "Принтер на втором этаже у лестницы".encode("cp1251").decode(errors="replace")  # noqa: RUF001
    query = DNSOutgoing(FLAGS_QUERY)
    query.add_question(DNSQuestion(KIND, POINTER, CLASS_IN))
    query.add_question(DNSQuestion(f"{odd}.{KIND}", SERVICE, CLASS_IN))
    for name in (odd, "Cellar"):
        query.add_answer_at_time(DNSPointer(KIND, POINTER, CLASS_IN, 120, f"{name}.{KIND}"), 0)
    (packet,) = _with_only(query, ()).packets()
    sent = DNSIncoming(packet)
    assert [question.name for question in sent.questions] == [KIND]
    assert [record.alias for record in sent.answers()] == [f"Cellar.{KIND}"]
