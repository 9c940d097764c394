"""Points py-consul's own tests at the server in CONSUL_HTTP_ADDR, instead of a container."""

import consul
import pytest


@pytest.fixture
def consul_obj():
    client = consul.Consul()
    assert client.kv.delete("", recurse=True)
    return client, None
