# Consul settings for /etc/edgefleet/controlplane.yaml. See docs/configuration.md for all settings.
consul:
  # The local agent. The token is sent over plain HTTP only to loopback addresses; use https for any other address.
  address: 127.0.0.1:8500
  # A token with the policy in policy.hcl. The file is read on every call, so rotation needs no restart.
  token_file: /etc/edgefleet/consul.token
  tags: [production]
# Members discover each other through Consul, with one static address as a fallback.
retry_join: [consul, "203.0.113.1:8440"]
