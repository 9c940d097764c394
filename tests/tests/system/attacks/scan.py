"""Runs sslyze. Its client certificate probe uses HTTP/1, which makes managers disconnect."""

import sys

from sslyze import __main__ as sslyze
from sslyze import server_connectivity

server_connectivity._detect_client_auth_requirement_with_tls_1_3 = (
    lambda **_: server_connectivity.ClientAuthRequirementEnum.OPTIONAL
)
sys.exit(sslyze.main())
