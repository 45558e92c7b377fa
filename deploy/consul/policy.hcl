# Minimal ACL policy for the token of a control plane member (consul.token_file):
#   consul acl policy create -name edgefleet -rules @policy.hcl
#   consul acl token create -policy-name edgefleet -description "member m1"

# Register and deregister members and edge nodes. The names must match consul.member_service and consul.node_service.
service "edgefleet-controlplane" {
  policy = "write"
}
service "edgefleet-edge" {
  policy = "write"
}

# Read the instances of services used as origins (consul://web). Restrict this to the services that customers may use.
# A service that the token cannot read appears to have no instances.
service_prefix "" {
  policy = "read"
}
node_prefix "" {
  policy = "read"
}
