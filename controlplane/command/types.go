package command

import "fmt"

// Type is the number that identifies a command in the log. New types must be appended.
type Type uint16

// Command types.
const (
	TypeClusterInit Type = iota + 1
	TypeMemberPut
	TypeMemberRemove
	TypeGroupPut
	TypeTenantPut
	TypeTenantDelete
	TypeTokenPut
	TypeTokenDelete
	TypeHostPut
	TypeHostDelete
	TypeHostObserve
	TypeRulePut
	TypeRuleDelete
	TypeJoinTokenPut
	TypeNodeEnroll
	TypeNodeRenew
	TypeNodePut
	TypeNodeRevoke
	TypeNodesReport
	TypeManifestsAdvance
	TypeChallengePut
	TypeChallengeDelete
	TypeOrderPut
	TypeCertificateCommit
	TypeEntryPut
	TypeEntryDelete
	TypeMemberJoin
	TypeHostPutConsul
	TypeOriginsResolve
	TypeLeaderTransfer
	TypeAuditArchive
	TypeAuditDrop
	TypeAuditCheckpoint
	TypeJoinTokensReap
	TypeUserPut
	TypeUserDelete
	TypeRolePut
	TypeRoleDelete
	TypeTokenIssue
	TypeTokensUsed
	TypeAccessPut
	TypeApprovalPut
	TypeApprovalDecide
	TypeApprovalFinish
	TypeSnapshotStage
	TypeClusterRestore
	TypeIncarnationStart
	TypeDrillPut
	TypeIdempotencyKeysExpire
	TypeNodeRotate
	TypeNodeLock
	TypeNodeUnlock
	TypeMemberRetire
	TypeKEKRotate
	TypeSecretsReencrypt
	TypeGroupRekey
	TypeOrderProgress
	TypeRenewalPlan
	TypeLockAcquire
	TypeLockRelease
	TypeRegionPut
	TypeDNSSetsPut
	TypeCAObserve
	TypeHostRetire
	TypeOriginCertPut
	TypeOriginCertDelete
	TypeCertificateUpload
	TypeCertificateRemove
	TypeCertificateRenew
	TypeCertificateRevoke
	TypeRevocationPut
	TypeRulesImport
	TypeCanaryPolicyPut
	TypeRolloutsAdvance
	TypeCanaryManifestsAdvance
	TypeTenantQuarantine
	TypeListsChange
	TypeFeedStage
	TypeFeedPut
	TypeFeedDelete
	TypeTriggerPut
	TypeTriggerDelete
	TypeReleasePut
	TypeReleaseWithdraw
	TypeGroupRulesetPut
	TypeIntegrationPut
	TypeIntegrationDelete
	TypeIntegrationReplay
	TypeIntegrationsProgress
	TypeKillSwitchPut
	TypeKillSwitchDelete
	TypeNodeReleasesPut
	TypeNodeRolloutStart
	TypeNodeRolloutAdvance
	TypeRolloutPolicyPut
	TypeFreezePut
	TypeFreezeDelete
	TypeReleaseFindingPut
	TypeReleaseFindingClose
	TypeIncidentOpen
	TypeIncidentAdvance
)

var names = map[Type]string{
	TypeClusterInit: "cluster_init", TypeMemberPut: "member_put", TypeMemberRemove: "member_remove", TypeGroupPut: "group_put",
	TypeTenantPut: "tenant_put", TypeTenantDelete: "tenant_delete", TypeTokenPut: "token_put", TypeTokenDelete: "token_delete",
	TypeHostPut: "host_put", TypeHostDelete: "host_delete", TypeHostObserve: "host_observe",
	TypeRulePut: "rule_put", TypeRuleDelete: "rule_delete", TypeJoinTokenPut: "join_token_put",
	TypeNodeEnroll: "node_enroll", TypeNodeRenew: "node_renew", TypeNodePut: "node_put", TypeNodeRevoke: "node_revoke",
	TypeNodesReport: "nodes_report", TypeManifestsAdvance: "manifests_advance",
	TypeChallengePut: "challenge_put", TypeChallengeDelete: "challenge_delete",
	TypeOrderPut: "order_put", TypeCertificateCommit: "certificate_commit",
	TypeEntryPut: "entry_put", TypeEntryDelete: "entry_delete",
	TypeMemberJoin:    "member_join",
	TypeHostPutConsul: "host_put_consul", TypeOriginsResolve: "origins_resolve",
	TypeLeaderTransfer: "leader_transfer",
	TypeAuditArchive:   "audit_archive", TypeAuditDrop: "audit_drop", TypeAuditCheckpoint: "audit_checkpoint",
	TypeJoinTokensReap: "join_tokens_reap",
	TypeUserPut:        "user_put", TypeUserDelete: "user_delete", TypeRolePut: "role_put", TypeRoleDelete: "role_delete", TypeTokenIssue: "token_issue",
	TypeTokensUsed: "tokens_used", TypeAccessPut: "access_put", TypeApprovalPut: "approval_put", TypeApprovalDecide: "approval_decide", TypeApprovalFinish: "approval_finish",
	TypeSnapshotStage: "snapshot_stage", TypeClusterRestore: "cluster_restore", TypeIncarnationStart: "incarnation_start",
	TypeDrillPut:              "drill_put",
	TypeIdempotencyKeysExpire: "idempotency_keys_expire",
	TypeNodeRotate:            "node_rotate", TypeNodeLock: "node_lock", TypeNodeUnlock: "node_unlock",
	TypeKEKRotate: "kek_rotate", TypeSecretsReencrypt: "secrets_reencrypt",
	TypeMemberRetire:  "member_retire",
	TypeGroupRekey:    "group_rekey",
	TypeOrderProgress: "order_progress", TypeRenewalPlan: "renewal_plan",
	TypeLockAcquire: "lock_acquire", TypeLockRelease: "lock_release",
	TypeRegionPut: "region_put", TypeDNSSetsPut: "dns_sets_put",
	TypeCAObserve:     "ca_observe",
	TypeHostRetire:    "host_retire",
	TypeOriginCertPut: "origin_cert_put", TypeOriginCertDelete: "origin_cert_delete",
	TypeCertificateUpload: "certificate_upload", TypeCertificateRemove: "certificate_remove", TypeCertificateRenew: "certificate_renew",
	TypeCertificateRevoke: "certificate_revoke", TypeRevocationPut: "revocation_put",
	TypeRulesImport:     "rules_import",
	TypeCanaryPolicyPut: "canary_policy_put", TypeRolloutsAdvance: "rollouts_advance", TypeCanaryManifestsAdvance: "canary_manifests_advance", TypeTenantQuarantine: "tenant_quarantine",
	TypeListsChange: "lists_change", TypeFeedStage: "feed_stage", TypeFeedPut: "feed_put", TypeFeedDelete: "feed_delete", TypeTriggerPut: "trigger_put", TypeTriggerDelete: "trigger_delete",
	TypeReleasePut: "release_put", TypeReleaseWithdraw: "release_withdraw", TypeGroupRulesetPut: "group_ruleset_put",
	TypeIntegrationPut: "integration_put", TypeIntegrationDelete: "integration_delete", TypeIntegrationReplay: "integration_replay",
	TypeIntegrationsProgress: "integrations_progress",
	TypeKillSwitchPut:        "kill_switch_put", TypeKillSwitchDelete: "kill_switch_delete",
	TypeNodeReleasesPut:  "node_releases_put",
	TypeNodeRolloutStart: "node_rollout_start", TypeNodeRolloutAdvance: "node_rollout_advance", TypeRolloutPolicyPut: "rollout_policy_put",
	TypeFreezePut: "freeze_put", TypeFreezeDelete: "freeze_delete",
	TypeReleaseFindingPut: "release_finding_put", TypeReleaseFindingClose: "release_finding_close",
	TypeIncidentOpen: "incident_open", TypeIncidentAdvance: "incident_advance",
}

// String returns the command's stable name, as used in the audit log.
func (t Type) String() string {
	if n, ok := names[t]; ok {
		return n
	}
	return fmt.Sprintf("command_%d", uint16(t))
}

// Types returns all command types in numeric order.
func Types() []Type {
	ts := make([]Type, 0, len(bodies))
	for t := TypeClusterInit; int(t) <= len(bodies); t++ {
		ts = append(ts, t)
	}
	return ts
}

// bodies maps each type to a constructor of its zero body.
var bodies = map[Type]func() Body{
	TypeClusterInit:            func() Body { return &ClusterInit{} },
	TypeMemberPut:              func() Body { return &MemberPut{} },
	TypeMemberRemove:           func() Body { return &MemberRemove{} },
	TypeGroupPut:               func() Body { return &GroupPut{} },
	TypeTenantPut:              func() Body { return &TenantPut{} },
	TypeTenantDelete:           func() Body { return &TenantDelete{} },
	TypeTokenPut:               func() Body { return &TokenPut{} },
	TypeTokenDelete:            func() Body { return &TokenDelete{} },
	TypeHostPut:                func() Body { return &HostPut{} },
	TypeHostDelete:             func() Body { return &HostDelete{} },
	TypeHostObserve:            func() Body { return &HostObserve{} },
	TypeRulePut:                func() Body { return &RulePut{} },
	TypeRuleDelete:             func() Body { return &RuleDelete{} },
	TypeJoinTokenPut:           func() Body { return &JoinTokenPut{} },
	TypeNodeEnroll:             func() Body { return &NodeEnroll{} },
	TypeNodeRenew:              func() Body { return &NodeRenew{} },
	TypeNodePut:                func() Body { return &NodePut{} },
	TypeNodeRevoke:             func() Body { return &NodeRevoke{} },
	TypeNodesReport:            func() Body { return &NodesReport{} },
	TypeManifestsAdvance:       func() Body { return &ManifestsAdvance{} },
	TypeChallengePut:           func() Body { return &ChallengePut{} },
	TypeChallengeDelete:        func() Body { return &ChallengeDelete{} },
	TypeOrderPut:               func() Body { return &OrderPut{} },
	TypeCertificateCommit:      func() Body { return &CertificateCommit{} },
	TypeEntryPut:               func() Body { return &EntryPut{} },
	TypeEntryDelete:            func() Body { return &EntryDelete{} },
	TypeMemberJoin:             func() Body { return &MemberJoin{} },
	TypeHostPutConsul:          func() Body { return &HostPutConsul{} },
	TypeOriginsResolve:         func() Body { return &OriginsResolve{} },
	TypeLeaderTransfer:         func() Body { return &LeaderTransfer{} },
	TypeAuditArchive:           func() Body { return &AuditArchive{} },
	TypeAuditDrop:              func() Body { return &AuditDrop{} },
	TypeAuditCheckpoint:        func() Body { return &AuditCheckpoint{} },
	TypeJoinTokensReap:         func() Body { return &JoinTokensReap{} },
	TypeUserPut:                func() Body { return &UserPut{} },
	TypeUserDelete:             func() Body { return &UserDelete{} },
	TypeRolePut:                func() Body { return &RolePut{} },
	TypeRoleDelete:             func() Body { return &RoleDelete{} },
	TypeTokenIssue:             func() Body { return &TokenIssue{} },
	TypeTokensUsed:             func() Body { return &TokensUsed{} },
	TypeAccessPut:              func() Body { return &AccessPut{} },
	TypeApprovalPut:            func() Body { return &ApprovalPut{} },
	TypeApprovalDecide:         func() Body { return &ApprovalDecide{} },
	TypeApprovalFinish:         func() Body { return &ApprovalFinish{} },
	TypeSnapshotStage:          func() Body { return &SnapshotStage{} },
	TypeClusterRestore:         func() Body { return &ClusterRestore{} },
	TypeIncarnationStart:       func() Body { return &IncarnationStart{} },
	TypeDrillPut:               func() Body { return &DrillPut{} },
	TypeIdempotencyKeysExpire:  func() Body { return &IdempotencyKeysExpire{} },
	TypeNodeRotate:             func() Body { return &NodeRotate{} },
	TypeNodeLock:               func() Body { return &NodeLock{} },
	TypeNodeUnlock:             func() Body { return &NodeUnlock{} },
	TypeKEKRotate:              func() Body { return &KEKRotate{} },
	TypeSecretsReencrypt:       func() Body { return &SecretsReencrypt{} },
	TypeMemberRetire:           func() Body { return &MemberRetire{} },
	TypeGroupRekey:             func() Body { return &GroupRekey{} },
	TypeOrderProgress:          func() Body { return &OrderProgress{} },
	TypeRenewalPlan:            func() Body { return &RenewalPlan{} },
	TypeLockAcquire:            func() Body { return &LockAcquire{} },
	TypeLockRelease:            func() Body { return &LockRelease{} },
	TypeRegionPut:              func() Body { return &RegionPut{} },
	TypeDNSSetsPut:             func() Body { return &DNSSetsPut{} },
	TypeCAObserve:              func() Body { return &CAObserve{} },
	TypeHostRetire:             func() Body { return &HostRetire{} },
	TypeOriginCertPut:          func() Body { return &OriginCertPut{} },
	TypeOriginCertDelete:       func() Body { return &OriginCertDelete{} },
	TypeCertificateUpload:      func() Body { return &CertificateUpload{} },
	TypeCertificateRemove:      func() Body { return &CertificateRemove{} },
	TypeCertificateRenew:       func() Body { return &CertificateRenew{} },
	TypeCertificateRevoke:      func() Body { return &CertificateRevoke{} },
	TypeRevocationPut:          func() Body { return &RevocationPut{} },
	TypeRulesImport:            func() Body { return &RulesImport{} },
	TypeCanaryPolicyPut:        func() Body { return &CanaryPolicyPut{} },
	TypeRolloutsAdvance:        func() Body { return &RolloutsAdvance{} },
	TypeCanaryManifestsAdvance: func() Body { return &CanaryManifestsAdvance{} },
	TypeTenantQuarantine:       func() Body { return &TenantQuarantine{} },
	TypeListsChange:            func() Body { return &ListsChange{} },
	TypeFeedStage:              func() Body { return &FeedStage{} },
	TypeFeedPut:                func() Body { return &FeedPut{} },
	TypeFeedDelete:             func() Body { return &FeedDelete{} },
	TypeTriggerPut:             func() Body { return &TriggerPut{} },
	TypeTriggerDelete:          func() Body { return &TriggerDelete{} },
	TypeReleasePut:             func() Body { return &ReleasePut{} },
	TypeReleaseWithdraw:        func() Body { return &ReleaseWithdraw{} },
	TypeGroupRulesetPut:        func() Body { return &GroupRulesetPut{} },
	TypeIntegrationPut:         func() Body { return &IntegrationPut{} },
	TypeIntegrationDelete:      func() Body { return &IntegrationDelete{} },
	TypeIntegrationReplay:      func() Body { return &IntegrationReplay{} },
	TypeIntegrationsProgress:   func() Body { return &IntegrationsProgress{} },
	TypeKillSwitchPut:          func() Body { return &KillSwitchPut{} },
	TypeKillSwitchDelete:       func() Body { return &KillSwitchDelete{} },
	TypeNodeReleasesPut:        func() Body { return &NodeReleasesPut{} },
	TypeNodeRolloutStart:       func() Body { return &NodeRolloutStart{} },
	TypeNodeRolloutAdvance:     func() Body { return &NodeRolloutAdvance{} },
	TypeRolloutPolicyPut:       func() Body { return &RolloutPolicyPut{} },
	TypeFreezePut:              func() Body { return &FreezePut{} },
	TypeFreezeDelete:           func() Body { return &FreezeDelete{} },
	TypeReleaseFindingPut:      func() Body { return &ReleaseFindingPut{} },
	TypeReleaseFindingClose:    func() Body { return &ReleaseFindingClose{} },
	TypeIncidentOpen:           func() Body { return &IncidentOpen{} },
	TypeIncidentAdvance:        func() Body { return &IncidentAdvance{} },
}
