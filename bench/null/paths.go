// SPDX-License-Identifier: Apache-2.0

package main

import (
	"context"
	"strings"
	"time"

	"github.com/openbao/openbao/sdk/v2/framework"
	"github.com/openbao/openbao/sdk/v2/logical"
)

func challengePath() *framework.Path {
	return &framework.Path{
		Pattern: "challenge",
		Fields: map[string]*framework.FieldSchema{
			"v":              {Type: framework.TypeInt},
			"role":           {Type: framework.TypeString},
			"ek_certificate": {Type: framework.TypeString},
			"ak_public":      {Type: framework.TypeString},
		},
		Operations: map[logical.Operation]framework.OperationHandler{
			logical.UpdateOperation: forwardedOperation(handleChallenge),
		},
	}
}

func loginPath() *framework.Path {
	return &framework.Path{
		Pattern: "login",
		Fields: map[string]*framework.FieldSchema{
			"v":              {Type: framework.TypeInt},
			"role":           {Type: framework.TypeString},
			"challenge":      {Type: framework.TypeString},
			"audience":       {Type: framework.TypeString},
			"quote":          {Type: framework.TypeString},
			"signature":      {Type: framework.TypeString},
			"event_log_hash": {Type: framework.TypeString},
			"keys":           {Type: framework.TypeSlice},

			"login_key":           {Type: framework.TypeString},
			"login_key_signature": {Type: framework.TypeString},
		},
		Operations: map[logical.Operation]framework.OperationHandler{
			logical.UpdateOperation:         forwardedOperation(handleLogin),
			logical.AliasLookaheadOperation: forwardedOperation(handleAliasLookahead),
			logical.ResolveRoleOperation:    &framework.PathOperation{Callback: handleResolveRole},
		},
	}
}

func forwardedOperation(callback framework.OperationFunc) *framework.PathOperation {
	return &framework.PathOperation{
		Callback:                  callback,
		ForwardPerformanceStandby: true, ForwardPerformanceSecondary: true,
	}
}

// challengeSize is the base64 length of the tpm method's sealed challenge.
const challengeSize = 492

// handleChallenge returns a response shaped like the tpm method's challenge for a known host.
func handleChallenge(_ context.Context, req *logical.Request, _ *framework.FieldData) (*logical.Response, error) {
	akPublic, _ := req.Data["ak_public"].(string)
	return &logical.Response{Data: map[string]any{
		"challenge":     (callerID(akPublic) + strings.Repeat("c", challengeSize))[:challengeSize],
		"kind":          "known",
		"nonce":         strings.Repeat("n", 43) + "=", // base64 length of a 32-byte nonce
		"pcr_selection": map[string]any{"bank": "sha256", "pcrs": []any{0, 1, 2, 3, 4, 5, 6, 7}},
	}}, nil
}

// handleLogin issues a token to any client. The token has the same type and size as the tpm
// method's.
func handleLogin(_ context.Context, req *logical.Request, _ *framework.FieldData) (*logical.Response, error) {
	return &logical.Response{Auth: &logical.Auth{
		DisplayName: "bench-0000",
		Policies:    []string{"omen-host-bench-0000"},
		Metadata: map[string]string{
			"host": "bench-0000", "role": "bench", "ek_class": "virtual", "boot": "not-checked", "login_key": "required",
		},
		Alias:           &logical.Alias{Name: aliasName(req), Metadata: map[string]string{"host": "bench-0000"}},
		TokenType:       logical.TokenTypeBatch,
		NoDefaultPolicy: true,
		TTL:             2 * time.Minute,
	}}, nil
}

func handleAliasLookahead(_ context.Context, req *logical.Request, _ *framework.FieldData) (*logical.Response, error) {
	return &logical.Response{Auth: &logical.Auth{Alias: &logical.Alias{Name: aliasName(req)}}}, nil
}

// callerID returns a string that is unique to a client: the last 64 base64 characters of its AK,
// which are part of the EC point.
func callerID(akPublic string) string { return akPublic[max(0, len(akPublic)-64):] }

// aliasName returns an identity alias that is unique to the client and as long as a TPM ID.
func aliasName(req *logical.Request) string {
	challenge, _ := req.Data["challenge"].(string)
	return "sha256-" + challenge[:min(64, len(challenge))]
}

func handleResolveRole(_ context.Context, req *logical.Request, _ *framework.FieldData) (*logical.Response, error) {
	role, _ := req.Data["role"].(string)
	return logical.ResolveRoleResponse(role)
}
