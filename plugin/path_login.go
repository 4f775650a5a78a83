// SPDX-License-Identifier: Apache-2.0

package plugin

import (
	"context"
	"crypto/sha256"
	"encoding/hex"
	"slices"
	"strings"

	"github.com/openbao/openbao/sdk/v2/framework"
	"github.com/openbao/openbao/sdk/v2/logical"

	"funlab.casa/omen/attest"
	"funlab.casa/omen/attest/verify"
	"funlab.casa/omen/internal/shared/keylimestate"
	"funlab.casa/omen/internal/shared/loginkey"
	"funlab.casa/omen/internal/shared/restoregap"
)

const loginPath = "login"

func (b *backend) pathLogin() *framework.Path {
	forwardedOp := func(callback framework.OperationFunc, summary string) *framework.PathOperation {
		return &framework.PathOperation{
			Callback: callback, Summary: summary, Responses: okResponses(nil),
			ForwardPerformanceStandby: true, ForwardPerformanceSecondary: true,
		}
	}
	return &framework.Path{
		Pattern: loginPath,
		DisplayAttrs: &framework.DisplayAttributes{
			OperationPrefix: operationPrefix, OperationVerb: "login",
		},
		Fields: map[string]*framework.FieldSchema{
			"v":         {Type: framework.TypeInt, Required: true, Description: "Protocol version: 1."},
			"role":      {Type: framework.TypeString, Required: true, Description: "Role for which the challenge was requested."},
			"challenge": {Type: framework.TypeString, Required: true, Description: "The challenge, unchanged."},
			"audience": {Type: framework.TypeString, Required: true, Description: "Address that the host connected to: " +
				"https://host:port|namespace/|auth/mount."},
			"quote":          {Type: framework.TypeString, Required: true, Description: "Quote (TPMS_ATTEST), base64."},
			"signature":      {Type: framework.TypeString, Required: true, Description: "Signature of the quote (TPMT_SIGNATURE), base64."},
			"event_log_hash": {Type: framework.TypeString, Required: true, Description: "SHA-256 of the event log, or 32 zero bytes; base64."},
			"keys": {Type: framework.TypeSlice, Description: "Public keys to attest, each DER SubjectPublicKeyInfo " +
				"in base64, in ascending order; at most 16."},
			"certify": {Type: framework.TypeSlice, Description: "For each key, either null or the output of TPM2_Certify, with the fields " +
				"info (TPMS_ATTEST) and signature, base64."},
			"pcrs": {Type: framework.TypeSlice, Description: "PCR values, base64. Only needed after event-log-needed."},
			"event_log": {Type: framework.TypeString, Description: "Event log, base64, if the firmware provides one. " +
				"Only needed after event-log-needed."},
			"ticket":      {Type: framework.TypeString, Description: "One-time ticket that enrols the host, base64.", DisplayAttrs: &framework.DisplayAttributes{Sensitive: true}},
			"wanted_name": {Type: framework.TypeString, Description: "Host name to suggest to the operator who approves this TPM."},

			"login_key_signature": {Type: framework.TypeString, Description: "Signature of the quote by the host's login key, base64."},
			"login_key":           {Type: framework.TypeString, Description: "Public half of that key. It is recorded if the host has no key yet."},
			"login_key_volatile":  {Type: framework.TypeBool, Description: "Whether a reboot may delete that key. It then holds for one boot, until it has survived a reboot."},
		},
		Operations: map[logical.Operation]framework.OperationHandler{
			logical.UpdateOperation:         forwardedOp(b.handleLogin, "Log in by answering a challenge."),
			logical.AliasLookaheadOperation: forwardedOp(b.aliasLookahead, "Return the alias name (TPM ID) of a login."),
			// The role is part of the request, so any node can resolve it without forwarding.
			logical.ResolveRoleOperation: &framework.PathOperation{Callback: resolveRole, Summary: "Return the role of a request."},
		},
		HelpSynopsis:    loginSynopsis,
		HelpDescription: loginDescription,
	}
}

// handleLogin verifies a host's answer to a challenge and returns a token. Each of these steps can
// reject the login, with the rules in parentheses:
//
//   - Decode the request (size, syntax).
//   - Decrypt the challenge and permanently mark it as used (challenge, freshness).
//   - Verify the quote against the challenge. See [verify.Login].
//   - Decide whether to admit the host, from a consistent view of the records. See [backend.admit].
//
// Only the last step can write to storage, and only after the TPM has been proven.
func (b *backend) handleLogin(ctx context.Context, req *logical.Request, d *framework.FieldData) (*logical.Response, error) {
	a, m, err := b.verifyLogin(ctx, req, d)
	if err != nil {
		return nil, b.clientError(req, err)
	}
	auth, err := a.buildAuth(req, m)
	if err != nil {
		return nil, b.clientError(req, err)
	}
	restored, err := b.restoreMetadata(ctx, req.Storage)
	if err != nil {
		return nil, b.clientError(req, err)
	}
	if restored != "" {
		auth.Metadata[restoregap.Metadata] = restored
	}
	resp := &logical.Response{Auth: auth}
	if a.role.RenewAfter > 0 {
		resp.Data = map[string]any{"renew_after": int64(a.role.RenewAfter.Seconds())}
	}
	return resp, nil
}

func (b *backend) verifyLogin(ctx context.Context, req *logical.Request, d *framework.FieldData) (*admission, *attest.LoginRequest, error) {
	m, err := decodeRequest(req, d, attest.DecodeLoginRequest)
	if err != nil {
		return nil, nil, err
	}
	c, err := b.challenges.consume(m.Challenge, m.Role)
	if err != nil {
		return nil, nil, err
	}
	ak, err := attest.AKFromPoint(c.akX, c.akY)
	if err != nil {
		return nil, nil, err
	}
	cfg, err := getConfig(ctx, b.cachedReader(req.Storage))
	if err != nil {
		return nil, nil, err
	}
	quote, err := verify.Login(m, verify.Challenge{
		Kind: c.kind, AK: ak, Secret: c.secret[:], Selection: c.selection, TakesUnmeasured: true, // checkBoot decides whether to accept an empty quote
	}, cfg.Audiences)
	if err != nil {
		return nil, nil, err
	}
	a, err := b.admit(ctx, req.Storage, proof{request: m, remoteAddr: remoteAddr(req), challenge: c, ak: ak, quote: quote})
	b.stats.recordOutcome(c.tpmID(), b.wallClock(), err)
	return a, m, err
}

// buildAuth builds the token for an accepted login. No earlier step of a login creates a token.
func (a *admission) buildAuth(req *logical.Request, m *attest.LoginRequest) (*logical.Auth, error) {
	if req.Connection == nil && a.role.TokenStrictlyBindIP {
		return nil, attest.Refuse(attest.RuleInternal, "token_strictly_bind_ip is set, but the client's address is unknown")
	}
	auth := &logical.Auth{
		DisplayName: a.hostName,
		Metadata: map[string]string{
			"host": a.hostName, "role": m.Role, "ek_class": string(a.ekClass), "boot": a.bootStatus,
		},
		Alias: &logical.Alias{
			Name: string(a.tpmID),
			// Keep this metadata stable: every change causes a write to OpenBao's identity store.
			Metadata: map[string]string{"host": a.hostName},
		},
	}
	if a.loginKeyState != "" {
		auth.Metadata[loginkey.Metadata] = a.loginKeyState
	}
	if a.packageList != "" {
		auth.Metadata[keylimestate.ProgramsMetadata] = a.packageList
	}
	if len(m.Keys) > 0 {
		auth.Metadata["key_sha256"] = formatKeyHashes(m.Keys)
		auth.Metadata["key_claim"] = formatKeyClaims(m)
	}
	if err := a.role.PopulateTokenAuth(auth, req); err != nil {
		return nil, attest.Refuse(attest.RuleInternal, "token: %v", err)
	}
	auth.Renewable = false
	auth.Policies = slices.Clone(a.role.TokenPolicies)
	if a.role.HostPolicy {
		auth.Policies = append(auth.Policies, attest.HostPolicy(a.hostName))
	}
	if a.restriction != "" {
		auth.Policies = []string{keylimestate.UnattestedPolicy}
		auth.Metadata[keylimestate.RestrictionMetadata] = a.restriction
	}
	return auth, nil
}

// formatKeyClaims returns a comma-separated list with "resident" for each key that is proven to be
// in the TPM, and "claimed" for each other key.
func formatKeyClaims(m *attest.LoginRequest) string {
	list := make([]string, len(m.Keys))
	for i, resident := range verify.ResidentKeys(m) {
		list[i] = "claimed"
		if resident {
			list[i] = "resident"
		}
	}
	return strings.Join(list, ",")
}

func formatKeyHashes(keys [][]byte) string {
	list := make([]string, len(keys))
	for i, key := range keys {
		sum := sha256.Sum256(key)
		list[i] = hex.EncodeToString(sum[:])
	}
	return strings.Join(list, ",")
}

// aliasLookahead returns the alias that a login would get, without consuming its challenge.
func (b *backend) aliasLookahead(_ context.Context, req *logical.Request, d *framework.FieldData) (*logical.Response, error) {
	m, err := decodeRequest(req, d, attest.DecodeLoginRequest)
	if err != nil {
		return nil, b.clientError(req, err)
	}
	c, err := b.challenges.peek(m.Challenge, m.Role)
	if err != nil {
		return nil, b.clientError(req, err)
	}
	return &logical.Response{Auth: &logical.Auth{Alias: &logical.Alias{Name: string(c.tpmID())}}}, nil
}

// resolveRole returns the requested role, which OpenBao uses to apply quotas. OpenBao also calls it
// for challenge requests, so it reads only the role field.
func resolveRole(_ context.Context, req *logical.Request, _ *framework.FieldData) (*logical.Response, error) {
	name, _ := req.Data["role"].(string)
	if name == "" || len(name) > maxRoleNameLength {
		return nil, logical.ErrInvalidRequest
	}
	return logical.ResolveRoleResponse(name)
}

const (
	loginSynopsis    = "Log in with a TPM quote that answers a challenge."
	loginDescription = `
This path needs no token. Unknown fields are refused. A refused login returns HTTP 400, 403
or 500 and the text "omen: refused: <rule>".

If a login is refused as challenge, freshness or state, retry once with a new challenge. If
it is refused as event-log-needed, retry with pcrs and event_log. All other refusals need
action by an operator.

The token's metadata contains the host, the role, the class of the endorsement key, the boot
verdict, and the SHA-256 of each key. Each key is marked as resident (proven to be in the TPM)
or claimed. If the host is restricted for lack of attestation, the key unattested holds the
cause. The key login_key is required if the host has a login key, and off if an operator has turned
that key off. Only a host with attest_programs has the key programs, which holds the SHA-256 of its
stored package list, or none. After a restore, the key restored holds the times that restores have undone.
`
)
