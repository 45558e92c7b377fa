package fsm

import (
	"fmt"

	"github.com/edgefleet/edgefleet/controlplane/command"
)

// handlers holds the handler of every command. The type of a method's argument determines the command that it handles.
var handlers = indexHandlers(
	withResult((*processor).clusterInit),
	withResult((*processor).memberPut),
	withResult((*processor).groupPut),
	withResult((*processor).tenantPut),
	withoutResult((*processor).tenantDelete),
	withoutResult((*processor).tokenDelete),
	withResult((*processor).hostPut),
	withoutResult((*processor).hostDelete),
	withResult((*processor).hostObserve),
	withResult((*processor).rulePut),
	withoutResult((*processor).ruleDelete),
	withResult((*processor).joinTokenPut),
	withResult((*processor).nodeEnroll),
	withResult((*processor).nodePut),
	withoutResult((*processor).nodeRevoke),
	infallible((*processor).nodesReport),
	withoutResult((*processor).manifestsAdvance),
	withoutResult((*processor).challengePut),
	withoutResult((*processor).challengeDelete),
	withResult((*processor).orderPut),
	withResult((*processor).certificateCommit),
	withoutResult((*processor).entryPut),
	withoutResult((*processor).entryDelete),
	withResult((*processor).memberJoin),
	withoutResult((*processor).originsResolve),
	withoutResult((*processor).leaderTransfer),
	withoutResult((*processor).auditArchive),
	withoutResult((*processor).auditDrop),
	withoutResult((*processor).auditCheckpoint),
	withoutResult((*processor).joinTokensReap),
	withResult((*processor).userPut),
	withoutResult((*processor).userDelete),
	withResult((*processor).rolePut),
	withoutResult((*processor).roleDelete),
	withResult((*processor).tokenIssue),
	infallible((*processor).tokensUsed),
	withResult((*processor).accessPut),
	withResult((*processor).approvalPut),
	withResult((*processor).approvalDecide),
	withResult((*processor).approvalFinish),
	withoutResult((*processor).snapshotStage),
	withResult((*processor).clusterRestore),
	withResult((*processor).incarnationStart),
	withResult((*processor).drillPut),
	infallible((*processor).idempotencyKeysExpire),
	withResult((*processor).nodeRotate),
	withResult((*processor).nodeLock),
	withResult((*processor).nodeUnlock),
	withoutResult((*processor).memberRetire),
	withoutResult((*processor).kekRotate),
	withoutResult((*processor).secretsReencrypt),
	withResult((*processor).groupRekey),
	withResult((*processor).orderProgress),
	withResult((*processor).renewalPlan),
	withResult((*processor).lockAcquire),
	withoutResult((*processor).lockRelease),
	withResult((*processor).regionPut),
	withoutResult((*processor).dnsSetsPut),
	withResult((*processor).caObserve),
	withResult((*processor).hostRetire),
	withResult((*processor).originCertPut),
	withResult((*processor).originCertDelete),
	withResult((*processor).certificateUpload),
	withResult((*processor).certificateRemove),
	withResult((*processor).certificateRenew),
	withResult((*processor).certificateRevoke),
	withoutResult((*processor).revocationPut),
	withResult((*processor).rulesImport),
	withResult((*processor).canaryPolicyPut),
	withoutResult((*processor).rolloutsAdvance),
	withoutResult((*processor).canaryManifestsAdvance),
	withResult((*processor).tenantQuarantine),
	withResult((*processor).listsChange),
	withoutResult((*processor).feedStage),
	withResult((*processor).feedPut),
	withoutResult((*processor).feedDelete),
	withResult((*processor).triggerPut),
	withoutResult((*processor).triggerDelete),
	withResult((*processor).releaseWithdraw),
	withResult((*processor).integrationPut),
	withResult((*processor).integrationDelete),
	withResult((*processor).integrationReplay),
	infallible((*processor).integrationsProgress),
	withResult((*processor).killSwitchPut),
	withoutResult((*processor).killSwitchDelete),
	withResult((*processor).nodeReleasesPut),
	withResult((*processor).nodeRolloutStart),
	withResult((*processor).nodeRolloutAdvance),
	withResult((*processor).rolloutPolicyPut),
	withResult((*processor).freezePut),
	withoutResult((*processor).freezeDelete),
	withResult((*processor).releaseFindingPut),
	withResult((*processor).releaseFindingClose),
	withResult((*processor).incidentOpen),
	withResult((*processor).incidentAdvance),
)

// apply runs the handler of a decoded command.
func (p *processor) apply(b command.Body) (any, error) {
	h, ok := handlers[b.Type()]
	if !ok {
		panic(fmt.Sprintf("fsm: command %s has no handler", b.Type())) // prevented by TestApply_AllCommandTypes
	}
	return h.apply(p, b)
}

// handler applies the commands of one type.
type handler struct {
	command command.Type
	apply   func(*processor, command.Body) (any, error)
}

func indexHandlers(list ...handler) map[command.Type]handler {
	index := make(map[command.Type]handler, len(list))
	for _, h := range list {
		if _, ok := index[h.command]; ok {
			panic(fmt.Sprintf("fsm: command %s has two handlers", h.command))
		}
		index[h.command] = h
	}
	return index
}

// withResult adapts a method that returns an object to the proposer.
func withResult[B command.Body](method func(*processor, *B) (any, error)) handler {
	var zero B
	return handler{zero.Type(), func(p *processor, b command.Body) (any, error) {
		return method(p, any(b).(*B)) //nolint:forcetypeassert // command.Decode returns a *B for this type
	}}
}

// withoutResult adapts a method that returns only an error.
func withoutResult[B command.Body](method func(*processor, *B) error) handler {
	return withResult(func(p *processor, b *B) (any, error) { return nil, method(p, b) })
}

// infallible adapts a method that never rejects its command.
func infallible[B command.Body](method func(*processor, *B)) handler {
	return withoutResult(func(p *processor, b *B) error {
		method(p, b)
		return nil
	})
}
