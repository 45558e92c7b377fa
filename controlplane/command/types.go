package command

import (
	"fmt"
	"maps"
	"slices"
)

// Type is the number that identifies a command in the log. New types must be appended.
type Type uint16

// Command types.
const (
	TypeClusterInit Type = iota + 1
	TypeMemberPut
	TypeGroupPut
	TypeTenantPut
	TypeTenantDelete
	TypeTokenDelete
	TypeHostPut
	TypeHostDelete
	TypeHostObserve
	TypeRulePut
	TypeRuleDelete
	TypeJoinTokenPut
	TypeNodeEnroll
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
	TypeReleaseWithdraw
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

// descriptor describes a command type.
type descriptor struct {
	// name is the operation name in the audit log.
	name string
	// format is the log format that introduced the command.
	format int
	// newBody returns a pointer to a zero body.
	newBody func() Body
}

// describe returns the descriptor of the command whose body is B.
func describe[B any, P interface {
	*B
	Body
}](name string, format int) descriptor {
	return descriptor{name: name, format: format, newBody: func() Body { return P(new(B)) }}
}

// commands describes every command. A new command must have a format that is higher than the last released format, so
// that it is not proposed until all members support it.
var commands = map[Type]descriptor{
	TypeClusterInit:            describe[ClusterInit]("cluster_init", 1),
	TypeMemberPut:              describe[MemberPut]("member_put", 1),
	TypeGroupPut:               describe[GroupPut]("group_put", 1),
	TypeTenantPut:              describe[TenantPut]("tenant_put", 1),
	TypeTenantDelete:           describe[TenantDelete]("tenant_delete", 1),
	TypeTokenDelete:            describe[TokenDelete]("token_delete", 1),
	TypeHostPut:                describe[HostPut]("host_put", 1),
	TypeHostDelete:             describe[HostDelete]("host_delete", 1),
	TypeHostObserve:            describe[HostObserve]("host_observe", 1),
	TypeRulePut:                describe[RulePut]("rule_put", 1),
	TypeRuleDelete:             describe[RuleDelete]("rule_delete", 1),
	TypeJoinTokenPut:           describe[JoinTokenPut]("join_token_put", 1),
	TypeNodeEnroll:             describe[NodeEnroll]("node_enroll", 1),
	TypeNodePut:                describe[NodePut]("node_put", 1),
	TypeNodeRevoke:             describe[NodeRevoke]("node_revoke", 1),
	TypeNodesReport:            describe[NodesReport]("nodes_report", 1),
	TypeManifestsAdvance:       describe[ManifestsAdvance]("manifests_advance", 1),
	TypeChallengePut:           describe[ChallengePut]("challenge_put", 1),
	TypeChallengeDelete:        describe[ChallengeDelete]("challenge_delete", 1),
	TypeOrderPut:               describe[OrderPut]("order_put", 1),
	TypeCertificateCommit:      describe[CertificateCommit]("certificate_commit", 1),
	TypeEntryPut:               describe[EntryPut]("entry_put", 1),
	TypeEntryDelete:            describe[EntryDelete]("entry_delete", 1),
	TypeMemberJoin:             describe[MemberJoin]("member_join", 1),
	TypeOriginsResolve:         describe[OriginsResolve]("origins_resolve", 1),
	TypeLeaderTransfer:         describe[LeaderTransfer]("leader_transfer", 1),
	TypeAuditArchive:           describe[AuditArchive]("audit_archive", 1),
	TypeAuditDrop:              describe[AuditDrop]("audit_drop", 1),
	TypeAuditCheckpoint:        describe[AuditCheckpoint]("audit_checkpoint", 1),
	TypeJoinTokensReap:         describe[JoinTokensReap]("join_tokens_reap", 1),
	TypeUserPut:                describe[UserPut]("user_put", 1),
	TypeUserDelete:             describe[UserDelete]("user_delete", 1),
	TypeRolePut:                describe[RolePut]("role_put", 1),
	TypeRoleDelete:             describe[RoleDelete]("role_delete", 1),
	TypeTokenIssue:             describe[TokenIssue]("token_issue", 1),
	TypeTokensUsed:             describe[TokensUsed]("tokens_used", 1),
	TypeAccessPut:              describe[AccessPut]("access_put", 1),
	TypeApprovalPut:            describe[ApprovalPut]("approval_put", 1),
	TypeApprovalDecide:         describe[ApprovalDecide]("approval_decide", 1),
	TypeApprovalFinish:         describe[ApprovalFinish]("approval_finish", 1),
	TypeSnapshotStage:          describe[SnapshotStage]("snapshot_stage", 1),
	TypeClusterRestore:         describe[ClusterRestore]("cluster_restore", 1),
	TypeIncarnationStart:       describe[IncarnationStart]("incarnation_start", 1),
	TypeDrillPut:               describe[DrillPut]("drill_put", 1),
	TypeIdempotencyKeysExpire:  describe[IdempotencyKeysExpire]("idempotency_keys_expire", 1),
	TypeNodeRotate:             describe[NodeRotate]("node_rotate", 1),
	TypeNodeLock:               describe[NodeLock]("node_lock", 1),
	TypeNodeUnlock:             describe[NodeUnlock]("node_unlock", 1),
	TypeMemberRetire:           describe[MemberRetire]("member_retire", 1),
	TypeKEKRotate:              describe[KEKRotate]("kek_rotate", 1),
	TypeSecretsReencrypt:       describe[SecretsReencrypt]("secrets_reencrypt", 1),
	TypeGroupRekey:             describe[GroupRekey]("group_rekey", 1),
	TypeOrderProgress:          describe[OrderProgress]("order_progress", 1),
	TypeRenewalPlan:            describe[RenewalPlan]("renewal_plan", 1),
	TypeLockAcquire:            describe[LockAcquire]("lock_acquire", 1),
	TypeLockRelease:            describe[LockRelease]("lock_release", 1),
	TypeRegionPut:              describe[RegionPut]("region_put", 1),
	TypeDNSSetsPut:             describe[DNSSetsPut]("dns_sets_put", 1),
	TypeCAObserve:              describe[CAObserve]("ca_observe", 1),
	TypeHostRetire:             describe[HostRetire]("host_retire", 1),
	TypeOriginCertPut:          describe[OriginCertPut]("origin_cert_put", 1),
	TypeOriginCertDelete:       describe[OriginCertDelete]("origin_cert_delete", 1),
	TypeCertificateUpload:      describe[CertificateUpload]("certificate_upload", 1),
	TypeCertificateRemove:      describe[CertificateRemove]("certificate_remove", 1),
	TypeCertificateRenew:       describe[CertificateRenew]("certificate_renew", 1),
	TypeCertificateRevoke:      describe[CertificateRevoke]("certificate_revoke", 1),
	TypeRevocationPut:          describe[RevocationPut]("revocation_put", 1),
	TypeRulesImport:            describe[RulesImport]("rules_import", 1),
	TypeCanaryPolicyPut:        describe[CanaryPolicyPut]("canary_policy_put", 1),
	TypeRolloutsAdvance:        describe[RolloutsAdvance]("rollouts_advance", 1),
	TypeCanaryManifestsAdvance: describe[CanaryManifestsAdvance]("canary_manifests_advance", 1),
	TypeTenantQuarantine:       describe[TenantQuarantine]("tenant_quarantine", 1),
	TypeListsChange:            describe[ListsChange]("lists_change", 1),
	TypeFeedStage:              describe[FeedStage]("feed_stage", 1),
	TypeFeedPut:                describe[FeedPut]("feed_put", 1),
	TypeFeedDelete:             describe[FeedDelete]("feed_delete", 1),
	TypeTriggerPut:             describe[TriggerPut]("trigger_put", 1),
	TypeTriggerDelete:          describe[TriggerDelete]("trigger_delete", 1),
	TypeReleaseWithdraw:        describe[ReleaseWithdraw]("release_withdraw", 1),
	TypeIntegrationPut:         describe[IntegrationPut]("integration_put", 1),
	TypeIntegrationDelete:      describe[IntegrationDelete]("integration_delete", 1),
	TypeIntegrationReplay:      describe[IntegrationReplay]("integration_replay", 1),
	TypeIntegrationsProgress:   describe[IntegrationsProgress]("integrations_progress", 1),
	TypeKillSwitchPut:          describe[KillSwitchPut]("kill_switch_put", 1),
	TypeKillSwitchDelete:       describe[KillSwitchDelete]("kill_switch_delete", 1),
	TypeNodeReleasesPut:        describe[NodeReleasesPut]("node_releases_put", 1),
	TypeNodeRolloutStart:       describe[NodeRolloutStart]("node_rollout_start", 1),
	TypeNodeRolloutAdvance:     describe[NodeRolloutAdvance]("node_rollout_advance", 1),
	TypeRolloutPolicyPut:       describe[RolloutPolicyPut]("rollout_policy_put", 1),
	TypeFreezePut:              describe[FreezePut]("freeze_put", 1),
	TypeFreezeDelete:           describe[FreezeDelete]("freeze_delete", 1),
	TypeReleaseFindingPut:      describe[ReleaseFindingPut]("release_finding_put", 1),
	TypeReleaseFindingClose:    describe[ReleaseFindingClose]("release_finding_close", 1),
	TypeIncidentOpen:           describe[IncidentOpen]("incident_open", 1),
	TypeIncidentAdvance:        describe[IncidentAdvance]("incident_advance", 1),
}

// String returns the command's stable name, as used in the audit log.
func (t Type) String() string {
	if d, ok := commands[t]; ok {
		return d.name
	}
	return fmt.Sprintf("command_%d", uint16(t))
}

// Types returns all command types in numeric order.
func Types() []Type { return slices.Sorted(maps.Keys(commands)) }
