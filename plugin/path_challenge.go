// SPDX-License-Identifier: Apache-2.0

package plugin

import (
	"context"
	"crypto/sha256"
	"encoding/base64"
	"encoding/json"
	jsonv2 "encoding/json/v2"
	"fmt"
	"io"

	"github.com/openbao/openbao/sdk/v2/framework"
	"github.com/openbao/openbao/sdk/v2/logical"

	"funlab.casa/omen/attest"
	"funlab.casa/omen/attest/verify"
)

const challengePath = "challenge"

func (b *backend) pathChallenge() *framework.Path {
	return &framework.Path{
		Pattern:      challengePath,
		DisplayAttrs: &framework.DisplayAttributes{OperationPrefix: operationPrefix},
		Fields: map[string]*framework.FieldSchema{
			"v":              {Type: framework.TypeInt, Required: true, Description: "Protocol version: 1."},
			"role":           {Type: framework.TypeString, Required: true, Description: "Role to log in with."},
			"ek_certificate": {Type: framework.TypeString, Description: "Certificate of the endorsement key, DER in base64; at most 4 KiB."},
			"ek_public": {Type: framework.TypeString, Description: "Public endorsement key, if it has no certificate: " +
				"DER SubjectPublicKeyInfo in base64; at most 512 bytes."},
			"intermediates": {Type: framework.TypeSlice, Description: "Certificates between the endorsement key's " +
				"certificate and its root, each DER in base64; at most 5 of 4 KiB each."},
			"ak_public": {Type: framework.TypeString, Required: true, Description: "TPMT_PUBLIC of the attestation key, base64."},
		},
		Operations: map[logical.Operation]framework.OperationHandler{
			logical.UpdateOperation: &framework.PathOperation{
				Callback:                    b.handleChallenge,
				Summary:                     "Request a challenge.",
				Responses:                   okResponses(challengeResponseFields()),
				ForwardPerformanceStandby:   true,
				ForwardPerformanceSecondary: true,
				DisplayAttrs:                &framework.DisplayAttributes{OperationVerb: "request", OperationSuffix: "challenge"},
			},
		},
		HelpSynopsis:    challengeSynopsis,
		HelpDescription: challengeDescription,
	}
}

func challengeResponseFields() map[string]*framework.FieldSchema {
	return map[string]*framework.FieldSchema{
		"challenge":     {Type: framework.TypeString, Required: true, Description: "Sealed challenge, valid for one login within 60 seconds."},
		"pcr_selection": {Type: framework.TypeMap, Required: true, Description: "The PCRs to quote, as an object with the fields bank and pcrs."},
		"kind":          {Type: framework.TypeString, Required: true, Description: "How to answer the challenge: activate or known."},
		"credential":    {Type: framework.TypeMap, Description: "Set if kind is activate. The secret, encrypted for the TPM, as an object with the fields blob and secret."},
		"nonce":         {Type: framework.TypeString, Description: "Set if kind is known. The secret, unencrypted."},
	}
}

// handleChallenge issues a challenge to any client that presents an existing role, an EK that the
// role accepts, and an AK that matches the template. It reads the role, the configuration, the
// pin and the host record, and writes nothing.
func (b *backend) handleChallenge(ctx context.Context, req *logical.Request, d *framework.FieldData) (*logical.Response, error) {
	c, err := b.newChallenge(ctx, req, d)
	if err != nil {
		return nil, b.clientError(req, err)
	}
	return c, nil
}

func (b *backend) newChallenge(ctx context.Context, req *logical.Request, d *framework.FieldData) (*logical.Response, error) {
	if req.WrapInfo != nil && req.WrapInfo.TTL > 0 {
		return nil, attest.Refuse(attest.RuleSyntax, "response wrapping is not supported (wrap TTL %s)", req.WrapInfo.TTL)
	}
	m, err := decodeRequest(req, d, attest.DecodeChallengeRequest)
	if err != nil {
		return nil, err
	}
	ak, err := attest.ParseAK(m.AKPublic)
	if err != nil {
		return nil, err
	}
	rd := b.cachedReader(req.Storage)
	r, err := get[role](ctx, rd, rolePrefix+m.Role)
	if err != nil {
		return nil, err
	}
	if r == nil || !r.WayIn.isValid() {
		return nil, attest.Refuse(attest.RuleRole, "role does not exist or has no way_in")
	}
	ek, err := b.checkEK(ctx, rd, m, r)
	if err != nil {
		return nil, err
	}
	s, err := b.newChallengeState(ctx, rd, m, r, ek, ak)
	if err != nil {
		return nil, err
	}
	b.stats.countChallenge()
	return b.challengeResponse(s, ek, ak)
}

// newChallengeState collects the values that the login will be verified against, and generates the
// secret.
func (b *backend) newChallengeState(
	ctx context.Context, rd recordReader, m *attest.ChallengeRequest, r *role, ek *verify.EK, ak *attest.AK,
) (*challengeState, error) {
	cfg, err := getConfig(ctx, rd)
	if err != nil {
		return nil, err
	}
	p, err := get[pinRecord](ctx, rd, pinPrefix+string(ek.TPMID))
	if err != nil {
		return nil, err
	}
	pinned, err := pinnedAK(p)
	if err != nil {
		return nil, err
	}
	selection, err := selectionFor(ctx, rd, r, ek.TPMID)
	if err != nil {
		return nil, err
	}
	x, y := ak.Point()
	c := &challengeState{
		kind:             attest.KindActivate,
		roleNameHash:     sha256.Sum256([]byte(m.Role)),
		roleHash:         r.storedHash,
		configHash:       cfg.storedHash,
		tpmHash:          tpmIDBytes(ek.TPMID),
		ekCertHash:       ek.Certificate,
		ekCertMirrorHash: ek.Mirror,
		issuerSerialHash: ek.IssuerSerial,
		ekClass:          ek.Class,
		akX:              x,
		akY:              y,
		selection:        selection,
	}
	if sameAK(pinned, ak) && !r.AlwaysActivate {
		c.kind = attest.KindKnown
	}
	if _, err := io.ReadFull(b.random, c.secret[:]); err != nil {
		return nil, attest.Refuse(attest.RuleInternal, "random secret: %v", err)
	}
	return c, nil
}

// challengeResponse returns the fields of an [attest.Challenge]. It avoids [toResponseData], which would encode
// and decode them once more in every login.
func (b *backend) challengeResponse(s *challengeState, ek *verify.EK, ak *attest.AK) (*logical.Response, error) {
	token, err := b.challenges.seal(s)
	if err != nil {
		return nil, err
	}
	encode := base64.StdEncoding.EncodeToString
	data := map[string]any{"challenge": encode(token), "pcr_selection": s.selection, "kind": string(s.kind)}
	if s.kind == attest.KindKnown {
		data["nonce"] = encode(s.secret[:])
	} else if data["credential"], err = verify.Credential(b.random, ek, ak, s.secret[:]); err != nil {
		return nil, attest.Refuse(attest.RuleInternal, "%v", err)
	}
	return &logical.Response{Data: data}, nil
}

// toResponseData converts a value to response data by way of its JSON encoding.
func toResponseData(message any) (map[string]any, error) {
	b, err := json.Marshal(message)
	if err != nil {
		return nil, fmt.Errorf("encode response: %w", err)
	}
	data := map[string]any{}
	if err := json.Unmarshal(b, &data); err != nil {
		return nil, fmt.Errorf("encode response: %w", err)
	}
	return data, nil
}

// decodeRequest decodes a host's request with parse, one of the strict decoders of package attest.
// OpenBao has already unmarshaled the JSON, so decodeRequest marshals it again first. It rejects
// unknown fields, which the framework would ignore.
func decodeRequest[M any](req *logical.Request, d *framework.FieldData, parse func([]byte) (*M, error)) (*M, error) {
	for name := range req.Data {
		if d.Schema[name] == nil {
			return nil, attest.Refuse(attest.RuleSyntax, "unknown field %q", name)
		}
	}
	b, err := jsonv2.Marshal(req.Data)
	if err != nil {
		return nil, attest.Refuse(attest.RuleSyntax, "%v", err)
	}
	m, err := parse(b)
	if err != nil {
		return nil, err
	}
	return m, nil
}

const (
	challengeSynopsis    = "Request a challenge, the first step of a login."
	challengeDescription = `
This path needs no token. The response reveals whether the role exists, which endorsement
keys it accepts, which PCRs it requires, whether an attestation key is pinned, and whether
the TPM's host has a signed boot policy.

The server stores nothing, because the encrypted challenge contains all of its state. A
challenge is valid for 60 seconds, only on this mount, and only until the plugin restarts.

Unknown fields are refused, and types are strict. The field v must be a number, so pass a
JSON file to bao, which would send v=1 as a string.
`
)
