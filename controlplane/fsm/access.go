package fsm

import (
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
		return fleet.NewError(fleet.ErrUnauthenticated, "token", "the API token expired or was revoked during the request; nothing was changed")
	}
	return nil
}

// applyAccess applies the commands that manage users, roles, tokens and approvals. It reports whether it handled b.
func (p *processor) applyAccess(b command.Body) (obj any, handled bool, err error) {
	switch b := b.(type) {
	case *command.UserPut:
		obj, err = p.userPut(b)
	case *command.UserDelete:
		err = p.userDelete(b)
	case *command.RolePut:
		obj, err = p.rolePut(b)
	case *command.RoleDelete:
		err = p.roleDelete(b)
	case *command.TokenIssue:
		obj, err = p.tokenIssue(b)
	case *command.TokensUsed:
		p.tokensUsed(b)
	case *command.AccessPut:
		obj, err = p.accessPut(b)
	case *command.ApprovalPut:
		obj, err = p.approvalPut(b)
	case *command.ApprovalDecide:
		obj, err = p.approvalDecide(b)
	case *command.ApprovalFinish:
		obj, err = p.approvalFinish(b)
	default:
		return nil, false, nil
	}
	return obj, true, err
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
		return nil, fleet.NewError(fleet.ErrTooLarge, "users", "there are %d users; the limit is %d: delete unused users", n, fleet.MaxUsersPerScope)
	}
	for _, r := range u.Spec.Roles {
		if len(p.tx.RolePermissions(u.Tenant, r)) == 0 {
			return nil, fleet.NewError(fleet.ErrNotFound, "roles", "role %q does not exist: see 'fleetctl role list'", string(r))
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

// preventLockout runs change and fails if it disables the last operator token that can manage users and tokens.
func (p *processor) preventLockout(change func()) error {
	had := p.hasAdminToken()
	change()
	if had && !p.hasAdminToken() {
		return fleet.NewError(fleet.ErrConflict, "", "cannot remove the last administrator or their last operator token: create another first")
	}
	return nil
}

func (p *processor) hasAdminToken() bool {
	for _, t := range p.tx.TokensAfter("", "", int(^uint(0)>>1)) {
		if t.Role == fleet.RoleOperator && !t.Expired(p.header.Time) && p.tx.TokenPermissions(t.Token).Has(fleet.PermUsersWrite) {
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
		return nil, fleet.NewError(fleet.ErrConflict, "name", "role %s already exists: choose another name, or delete it first", r.Name)
	}
	if n := len(p.tx.RolesOf(r.Tenant)); n >= fleet.MaxRolesPerScope {
		return nil, fleet.NewError(fleet.ErrTooLarge, "roles", "there are %d custom roles; the limit is %d", n, fleet.MaxRolesPerScope)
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
				return fleet.NewError(fleet.ErrConflict, "role", "user %s has the role %s: assign another role first", u.ID, r)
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
			return fleet.NewError(fleet.ErrTooLarge, "token", "there are %d service tokens; the limit is %d: revoke unused tokens", n, fleet.MaxServiceTokens)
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
		return fleet.NewError(fleet.ErrTooLarge, "token", "user %s has reached the limit of %d tokens: revoke unused tokens", u.ID, n)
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
			return nil, fleet.NewError(fleet.ErrConflict, "two_person_approval", "two-person approval needs two approvers: %d of the vendor's users are enabled, may approve and have "+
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
