"""Checks root.pem, leaf.pem and crl.pem with cryptography and pkilint; one finding per line."""

import contextlib
import io
import re

from cryptography import x509
from cryptography.x509 import verification
from pkilint.bin import lint_crl, lint_pkix_cert, lint_pkix_signer_signee_cert_chain


def read(name):
    with open(name, "rb") as file:
        return file.read()


def lint(program, *args):
    output = io.StringIO()
    with contextlib.redirect_stdout(output):
        program.main(list(args))
    for finding in re.findall(r"^\s+(\S+) \([A-Z]+\)", output.getvalue(), re.M):
        print("finding", finding)


root, leaf = (x509.load_pem_x509_certificate(read(name)) for name in ("root.pem", "leaf.pem"))
policy = verification.PolicyBuilder().store(verification.Store([root]))
policy.build_client_verifier().verify(leaf, [])
policy.build_server_verifier(x509.DNSName("swarm-manager")).verify(leaf, [])
assert x509.load_pem_x509_crl(read("crl.pem")).is_signature_valid(root.public_key())
print("cryptography accepts the certificates and the CRL")
lint(lint_pkix_cert, "lint", "root.pem")
lint(lint_pkix_cert, "lint", "leaf.pem")
lint(lint_crl, "lint", "-t", "CRL", "-p", "PKIX", "crl.pem")
lint(lint_pkix_signer_signee_cert_chain, "lint", "root.pem", "leaf.pem")
print("pkilint is done")
