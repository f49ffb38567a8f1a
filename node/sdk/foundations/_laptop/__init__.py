"""Uses a lab from a machine without a node, through the TLS ports of its nodes. See `docs/design/laptops.md`.

- `login` and `transport`: the token, the nodes with their certificates, and the requests.
- `listing`, `ignore`, `checkout` and `upload`: the files of a bundle.
- `plans` and `submit`: a node reads the options and configuration files, and this package completes the request.
- `tracking`: sends what a script on this machine logs.
- `cli` and `download`: the command ``fnode`` of the wheel ``fnode-client``.
"""
