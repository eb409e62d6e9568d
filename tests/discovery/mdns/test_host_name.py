from covey.discovery.mdns.host_name import host_name_for, identify_machine


def test_each_service_of_each_machine_has_a_host_name_of_its_own(monkeypatch):
    names = set()
    for machine in ("attic", "cellar"):
        monkeypatch.setattr("socket.gethostname", lambda machine=machine: machine)
        names |= {
            host_name_for(identify_machine(), "Kitchen", "_http._tcp.local."),
            host_name_for(identify_machine(), "Kitchen", "_ipp._tcp.local."),
            host_name_for(identify_machine(), "Hall", "_http._tcp.local."),
        }
    assert len(names) == 6
