// SPDX-License-Identifier: Apache-2.0

package bao

import (
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"log/slog"
	"regexp"
	"strconv"
	"strings"
	"time"

	"github.com/openbao/openbao/api/v2"
)

// Session is what a login gives.
type Session struct {
	Token      Token
	Host       string            // the server's name for this host
	TTL        time.Duration     // of the token, from the login on
	Ends       time.Time         // when the token does, by this host's clock
	Metadata   map[string]string // host, role, ...; printable
	Policies   []string          // that the token has; printable
	Entity     []string          // policies that it has by its identity entity, or a group of it; printable
	Node       Node              // where the login was
	RenewAfter time.Duration     // when the server would like to see this host again; 0 if it does not say
}

// markIfExpired distinguishes an expired token from one that lacks a right; nil stays nil.
func (s *Session) markIfExpired(err *Error) *Error {
	if err != nil && err.Kind == KindDenied && !s.Ends.IsZero() && time.Now().After(s.Ends) {
		err.Kind = KindTokenOver
	}
	return err
}

var hostNamePattern = regexp.MustCompile(`^[a-z0-9]([a-z0-9-]{0,61}[a-z0-9])?$`)

// newSession reads the auth block of a login's answer.
func newSession(secret *api.Secret, node Node) (*Session, error) {
	auth := secret.Auth
	if auth == nil {
		return nil, errors.New("the answer has no auth block")
	}
	token, err := newToken(auth.ClientToken)
	if err != nil {
		return nil, err
	}
	if auth.LeaseDuration <= 0 {
		return nil, errors.New("the token has no lifetime")
	}
	if len(auth.Metadata) > 64 || !hostNamePattern.MatchString(auth.Metadata["host"]) {
		return nil, errors.New("the token's metadata has no host name")
	}
	metadata := map[string]string{}
	for key, value := range auth.Metadata {
		metadata[sanitize(key)] = sanitize(value)
	}
	return &Session{
		Token:      token,
		Host:       auth.Metadata["host"],
		TTL:        time.Duration(auth.LeaseDuration) * time.Second,
		Metadata:   metadata,
		Policies:   sanitizeAll(auth.Policies),
		Entity:     sanitizeAll(auth.IdentityPolicies),
		Node:       node,
		RenewAfter: parseRenewAfter(secret.Data),
	}, nil
}

func sanitizeAll(names []string) (sanitized []string) {
	for _, name := range names {
		sanitized = append(sanitized, sanitize(name))
	}
	return sanitized
}

// parseRenewAfter reads the hint beside the auth block, in whole seconds. It is no
// more than a hint: what is no number of seconds within ten years is none.
func parseRenewAfter(data map[string]any) time.Duration {
	number, _ := data["renew_after"].(json.Number)
	seconds, err := strconv.ParseUint(number.String(), 10, 32)
	if err != nil || seconds > 10*365*24*3600 {
		return 0
	}
	return time.Duration(seconds) * time.Second
}

const (
	tokenPlaceholder = "[token]"
	maxTokenSize     = 8 << 10 // a batch token carries its metadata and is about 1 KiB
)

// Token is a secret of OpenBao. It prints and serialises as "[token]", also as
// an unexported field of what is printed: package fmt follows pointers there,
// but shows of a function only its address.
type Token struct{ reveal func() string }

// newToken takes a token from a reply.
func newToken(text string) (Token, error) {
	if text == "" || len(text) > maxTokenSize {
		return Token{}, errors.New("the answer has no token")
	}
	if strings.ContainsFunc(text, func(r rune) bool { return r <= ' ' || r > '~' }) {
		return Token{}, errors.New("the token is not printable ASCII")
	}
	return Token{reveal: func() string { return text }}, nil
}

// headerValue is the value of the request header; "" for the zero Token.
func (t Token) headerValue() string {
	if t.reveal == nil {
		return ""
	}
	return t.reveal()
}

// Format implements fmt.Formatter for every verb.
func (t Token) Format(s fmt.State, _ rune) { _, _ = io.WriteString(s, tokenPlaceholder) }

// String returns a placeholder.
func (t Token) String() string { return tokenPlaceholder }

// GoString returns a placeholder.
func (t Token) GoString() string { return tokenPlaceholder }

// LogValue returns a placeholder.
func (t Token) LogValue() slog.Value { return slog.StringValue(tokenPlaceholder) }

// MarshalText returns a placeholder, for JSON and every other text encoding.
func (t Token) MarshalText() ([]byte, error) { return []byte(tokenPlaceholder), nil }

// NewToken takes the text of a token: printable, without a space, at most 8 KiB.
// The error does not repeat it.
func NewToken(text []byte) (Token, error) { return newToken(string(text)) }

// Reveal returns the token itself, for the one place that passes it on; nil for the zero Token.
func (t Token) Reveal() []byte { return append([]byte(nil), t.headerValue()...) }
