package fsm

import (
	"cmp"
	"slices"
	"strings"

	"github.com/edgefleet/edgefleet/controlplane/command"
	"github.com/edgefleet/edgefleet/fleet"
)

// applyAuthorized applies a command if its caller is still authenticated and its approval, if any, is valid. This
// rejects requests that were in flight when a user was disabled.
func (p *processor) applyAuthorized(b command.Body) (any, error) {
	if err := p.checkCaller(); err != nil {
		return nil, err
	}
	if err := p.consumeApproval(); err != nil {
		return nil, err
	}
	return p.apply(b)
}

func (p *processor) checkCaller() error {
	if p.header.User == "" {
		return nil
	}
	id, _ := strings.CutPrefix(p.header.Name, "token/")
	t, ok := p.tx.Token(fleet.TokenID(id))
	u, known := p.tx.User(p.header.User)
	if !ok || !known || u.Spec.Disabled || t.Owner != u.ID || t.Expired(p.header.Time) {
		return fleet.NewError(fleet.ErrUnauthenticated, "token",
			"the API token expired or was revoked during the request; nothing was changed")
	}
	return nil
}

func (p *processor) userPut(b *command.UserPut) (any, error) {
	before, ok := p.tx.User(b.ID)
	if err := checkPreconditions(b.Put, ok, before.Meta, "user "+string(b.ID)); err != nil {
		return nil, err
	}
	u := before
	u.ID, u.Tenant, u.Spec, u.Meta = b.ID, b.Tenant, b.Spec, p.meta(before.Meta)
	u.Activated = u.Activated || b.Activated
	if err := u.Validate(); err != nil {
		return nil, err
	}
	if _, known := p.tx.Tenant(u.Tenant); u.Tenant != "" && !known {
		return nil, fleet.NewError(fleet.ErrNotFound, "tenant", "tenant %s does not exist", u.Tenant)
	}
	if n := len(p.tx.UsersOf(u.Tenant)); !ok && n >= fleet.MaxUsersPerScope {
		return nil, fleet.NewError(fleet.ErrTooLarge, "users",
			"there are %d users; the limit is %d: delete unused users", n, fleet.MaxUsersPerScope)
	}
	for _, r := range u.Spec.Roles {
		if len(p.tx.RolePermissions(u.Tenant, r)) == 0 {
			return nil, fleet.NewError(fleet.ErrNotFound, "roles", "role %q does not exist: see 'fleetctl role list'",
				string(r))
		}
	}
	err := p.preventLockout(func() { p.tx.PutUser(u) })
	if err != nil {
		return nil, err
	}
	return u, p.audit(b, "user/"+string(u.ID), u.Tenant, orNil(before, ok), u)
}

func (p *processor) userDelete(b *command.UserDelete) error {
	before, ok := p.tx.User(b.ID)
	if err := checkPreconditions(command.Put{IfRevision: b.IfRevision}, ok, before.Meta, "user "+string(b.ID)); err != nil {
		return err
	}
	if err := p.preventLockout(func() { p.tx.DeleteUser(b.ID) }); err != nil {
		return err
	}
	return p.audit(b, "user/"+string(b.ID), before.Tenant, before, nil)
}

// preventLockout runs change. It returns an error if the change leaves no valid operator token with
// fleet.PermUsersWrite, although there was such a token before.
func (p *processor) preventLockout(change func()) error {
	had := p.hasAdminToken()
	change()
	if had && !p.hasAdminToken() {
		return fleet.NewError(fleet.ErrConflict, "",
			"cannot remove the last administrator or their last operator token: create another first")
	}
	return nil
}

func (p *processor) hasAdminToken() bool {
	for _, t := range p.tx.TokensAfter("", "", int(^uint(0)>>1)) {
		if t.Role == fleet.RoleOperator && !t.Expired(p.header.Time) &&
			p.tx.TokenPermissions(t.Token).Has(fleet.PermUsersWrite) {
			return true
		}
	}
	return false
}

func (p *processor) rolePut(b *command.RolePut) (any, error) {
	r := b.Role
	if err := r.Validate(); err != nil {
		return nil, err
	}
	if _, known := p.tx.Tenant(r.Tenant); r.Tenant != "" && !known {
		return nil, fleet.NewError(fleet.ErrNotFound, "tenant", "tenant %s does not exist", r.Tenant)
	}
	if _, taken := p.tx.Role(r.Name, r.Tenant); taken {
		return nil, fleet.NewError(fleet.ErrConflict, "name",
			"role %s already exists: choose another name, or delete it first", r.Name)
	}
	if n := len(p.tx.RolesOf(r.Tenant)); n >= fleet.MaxRolesPerScope {
		return nil, fleet.NewError(fleet.ErrTooLarge, "roles", "there are %d custom roles; the limit is %d", n,
			fleet.MaxRolesPerScope)
	}
	r.Meta = p.meta(fleet.Meta{})
	p.tx.PutRole(r)
	return r, p.audit(b, "role/"+r.Key, r.Tenant, nil, r)
}

func (p *processor) roleDelete(b *command.RoleDelete) error {
	name, tenant := fleet.UserID(b.Key).Split()
	before, ok := p.tx.Role(fleet.RoleName(name), tenant)
	if !ok {
		return fleet.NewError(fleet.ErrNotFound, "role", "custom role %s does not exist", name)
	}
	for _, u := range p.tx.UsersOf(tenant) {
		for _, r := range u.Spec.Roles {
			if r == before.Name {
				return fleet.NewError(fleet.ErrConflict, "role", "user %s has the role %s: assign another role first",
					u.ID, r)
			}
		}
	}
	p.tx.DeleteRole(b.Key)
	return p.audit(b, "role/"+b.Key, before.Tenant, before, nil)
}

func (p *processor) tokenIssue(b *command.TokenIssue) (any, error) {
	t := b.Token
	if err := checkToken(t); err != nil {
		return nil, err
	}
	if _, ok := p.tx.Token(t.ID); ok {
		return nil, fleet.NewError(fleet.ErrConflict, "token", "token %s already exists", t.ID)
	}
	if _, ok := p.tx.Tenant(t.Tenant); t.Role == fleet.RoleTenant && !ok {
		return nil, fleet.NewError(fleet.ErrNotFound, "tenant", "tenant %s does not exist", t.Tenant)
	}
	var before any
	if b.Replaces != "" {
		old, ok := p.tx.Token(b.Replaces)
		if !ok || old.Owner != t.Owner || old.Tenant != t.Tenant || old.Role != t.Role {
			return nil, fleet.NewError(fleet.ErrNotFound, "token", "token %s does not exist", b.Replaces)
		}
		t.CreatedBy, before = old.CreatedBy, old.Token
		p.tx.DeleteToken(old.ID)
	}
	if err := p.bindOwner(&t.Token, b); err != nil {
		return nil, err
	}
	t.Meta = p.meta(fleet.Meta{})
	p.tx.PutToken(t)
	return t.Token, p.audit(b, "token/"+string(t.ID), t.Tenant, before, t.Token)
}

// bindOwner validates a new token against its owner and the token limits. A user is activated by their first personal
// token: either a token that they created, or their first rotation of a token that another user created.
func (p *processor) bindOwner(t *fleet.Token, b *command.TokenIssue) error {
	if t.Owner == "" {
		if n := p.tx.ServiceTokens(t.Tenant); n >= fleet.MaxServiceTokens {
			return fleet.NewError(fleet.ErrTooLarge, "token",
				"there are %d service tokens; the limit is %d: revoke unused tokens", n, fleet.MaxServiceTokens)
		}
		return nil
	}
	u, ok := p.tx.User(t.Owner)
	switch {
	case !ok:
		return fleet.NewError(fleet.ErrNotFound, "user", "user %s does not exist", t.Owner)
	case u.Spec.Disabled:
		return fleet.NewError(fleet.ErrConflict, "user", "user %s is disabled: enable them first", t.Owner)
	case t.ExpiresAt.IsZero():
		return fleet.Invalid("ttl", "a user's token must expire")
	}
	if n := len(p.tx.TokensOf(u.ID)); n >= fleet.MaxTokensPerUser {
		return fleet.NewError(fleet.ErrTooLarge, "token",
			"user %s has reached the limit of %d tokens: revoke unused tokens", u.ID, n)
	}
	if b.Replaces != "" && !u.Activated {
		t.CreatedBy = u.ID
	}
	if t.CreatedBy == u.ID && !u.Activated {
		u.Activated, u.IntroducedBy = true, b.IntroducedBy
		p.tx.PutUser(u)
	}
	return nil
}

func (p *processor) tokensUsed(b *command.TokensUsed) {
	for _, use := range b.Uses {
		t, ok := p.tx.Token(use.ID)
		if !ok || !use.At.After(t.LastUsedAt) {
			continue
		}
		t.LastUsedAt = use.At
		p.tx.PutToken(t)
		if u, ok := p.tx.User(t.Owner); ok && use.At.After(u.LastSeenAt) {
			u.LastSeenAt = use.At
			p.tx.PutUser(u)
		}
	}
}

func (p *processor) accessPut(b *command.AccessPut) (any, error) {
	before := p.tx.Access()
	if err := checkPreconditions(command.Put{IfRevision: b.IfRevision}, true, before.Meta, "the access policy"); err != nil {
		return nil, err
	}
	policy := b.Policy
	policy.ID, policy.Meta = fleet.AccessID, p.meta(before.Meta)
	if err := policy.Validate(); err != nil {
		return nil, err
	}
	if policy.TwoPersonApproval && !before.TwoPersonApproval {
		if n := p.countApprovers(); n < 2 {
			return nil, fleet.NewError(fleet.ErrConflict, "two_person_approval",
				"two-person approval needs two approvers: %d of the vendor's users are enabled, may approve and have "+
					"a personal token (run 'fleetctl token rotate' with the initial token)", n)
		}
	}
	p.tx.PutAccess(policy)
	return policy, p.audit(b, "access", "", before, policy)
}

// countApprovers returns the number of users who can approve requests.
func (p *processor) countApprovers() int {
	n := 0
	for _, u := range p.tx.UsersOf("") {
		if u.Activated && !u.Spec.Disabled && p.tx.UserPermissions(u).Has(fleet.PermApprovalsDecide) {
			n++
		}
	}
	return n
}

func (p *processor) approvalPut(b *command.ApprovalPut) (any, error) {
	a := b.Approval
	if err := a.Validate(); err != nil {
		return nil, err
	}
	if _, ok := p.tx.Approval(a.ID); ok {
		return nil, fleet.NewError(fleet.ErrConflict, "approval", "approval %s already exists", a.ID)
	}
	pending := 0
	for _, o := range p.tx.Approvals() {
		if o.IsOpen(p.header.Time) {
			pending++
		}
	}
	if pending >= fleet.MaxPendingApprovals {
		return nil, fleet.NewError(fleet.ErrRateLimited, "approval",
			"the limit of %d pending approvals is reached: approve or deny some first", pending)
	}
	p.evictApprovals()
	a.State, a.Meta = fleet.ApprovalPending, p.meta(fleet.Meta{})
	p.tx.PutApproval(a)
	return a, p.audit(b, "approval/"+string(a.ID), "", nil, a)
}

// evictApprovals makes room for a new approval by deleting the oldest finished or expired approvals.
func (p *processor) evictApprovals() {
	all := p.tx.Approvals()
	finished := slices.DeleteFunc(slices.Clone(all), func(a fleet.Approval) bool {
		return p.header.Time.Before(a.ExpiresAt) && (a.State == fleet.ApprovalPending || a.State == fleet.ApprovalApproved)
	})
	slices.SortFunc(finished, func(a, b fleet.Approval) int { return cmp.Compare(a.Revision, b.Revision) })
	for i := 0; i < len(finished) && len(all)-i >= fleet.MaxApprovals; i++ {
		p.tx.DeleteApproval(finished[i].ID)
	}
}

func (p *processor) approvalDecide(b *command.ApprovalDecide) (any, error) {
	before, ok := p.tx.Approval(b.ID)
	switch {
	case !ok:
		return nil, fleet.NewError(fleet.ErrNotFound, "approval", "approval %s does not exist", b.ID)
	case before.State != fleet.ApprovalPending:
		return nil, fleet.NewError(fleet.ErrConflict, "approval", "approval %s is already %s", b.ID, before.State)
	case !before.IsOpen(p.header.Time):
		return nil, fleet.NewError(fleet.ErrConflict, "approval", "approval %s has expired: repeat the request", b.ID)
	case b.Approve && (b.By == "" || b.By == before.Requester):
		return nil, fleet.NewError(fleet.ErrDenied, "approval",
			"approval %s must be granted by a user other than the requester %s", b.ID, before.Requester)
	case b.Approve && p.shareIntroducer(b.By, before.Requester):
		return nil, fleet.NewError(fleet.ErrDenied, "approval",
			"approval %s needs an independent approver: %s and %s count as one, because one of them, or the same "+
				"third user, created the other's first token while two-person approval was enabled (see 'fleetctl "+
				"user show')", b.ID, b.By, before.Requester)
	}
	a := before
	a.State, a.Approver, a.DecidedAt, a.Meta = fleet.ApprovalDenied, b.By, p.header.Time, p.meta(before.Meta)
	if b.Approve {
		a.State = fleet.ApprovalApproved
	}
	p.tx.PutApproval(a)
	return a, p.audit(b, "approval/"+string(a.ID), "", before, a)
}

// shareIntroducer reports whether one person could control both users. That is the case if one user introduced the
// other, or a third user introduced both, directly or indirectly. An introducer creates a user's first token and could
// have kept it.
func (p *processor) shareIntroducer(a, b fleet.UserID) bool {
	chain := p.introducers(a)
	return slices.ContainsFunc(p.introducers(b), func(id fleet.UserID) bool { return slices.Contains(chain, id) })
}

// introducers returns id followed by the chain of users who introduced it.
func (p *processor) introducers(id fleet.UserID) []fleet.UserID {
	var all []fleet.UserID
	for id != "" && !slices.Contains(all, id) {
		all = append(all, id)
		u, _ := p.tx.User(id)
		id = u.IntroducedBy
	}
	return all
}

// consumeApproval marks the command's approval as executed in the same transaction, so that it can be used only once.
// Later commands of the same request may use it too.
func (p *processor) consumeApproval() error {
	id := p.header.Approval
	if id == "" {
		return nil
	}
	a, ok := p.tx.Approval(id)
	switch {
	case ok && a.State == fleet.ApprovalExecuted && a.RequestID == p.header.RequestID:
		return nil
	case !ok || a.State != fleet.ApprovalApproved || a.Requester != p.header.User || a.Approver != p.header.ApprovedBy:
		return fleet.NewError(fleet.ErrConflict, "approval", "approval %s cannot be executed: its state is %s", id, a.State)
	case !p.header.Time.Before(a.ExpiresAt):
		return fleet.NewError(fleet.ErrConflict, "approval", "approval %s has expired: repeat the request", id)
	}
	a.State, a.RequestID, a.Meta = fleet.ApprovalExecuted, p.header.RequestID, p.meta(a.Meta)
	p.tx.PutApproval(a)
	return nil
}

func (p *processor) approvalFinish(b *command.ApprovalFinish) (any, error) {
	before, ok := p.tx.Approval(b.ID)
	switch {
	case !ok:
		return nil, fleet.NewError(fleet.ErrNotFound, "approval", "approval %s does not exist", b.ID)
	case before.State != fleet.ApprovalApproved:
		return nil, fleet.NewError(fleet.ErrConflict, "approval", "approval %s is already %s", b.ID, before.State)
	}
	a := before
	a.State, a.RequestID, a.Detail, a.Meta = fleet.ApprovalExecuted, p.header.RequestID, b.Detail, p.meta(before.Meta)
	if b.Failed {
		a.State = fleet.ApprovalFailed
	}
	p.tx.PutApproval(a)
	return a, p.audit(b, "approval/"+string(a.ID), "", before, a)
}
