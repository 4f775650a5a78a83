// SPDX-License-Identifier: Apache-2.0

package journald

import (
	"encoding/base64"
	"encoding/hex"
	"errors"
	"fmt"
	"log/slog"
	"strings"
	"testing"

	"funlab.casa/omen/attest"
	"funlab.casa/omen/attest/host"
	"funlab.casa/omen/install"
	"funlab.casa/omen/internal/host/bao"
	"funlab.casa/omen/internal/testutil/must"
	"funlab.casa/omen/issuer"
)

// TestSecretsAreNotLogged logs every type that holds a secret, both directly and wrapped in slices,
// pointers, maps and structs.
func TestSecretsAreNotLogged(t *testing.T) {
	const secret = "s.this-is-not-to-be-seen-anywhere"
	token, err := bao.NewToken([]byte(secret))
	must.OK(t, err)
	auth, err := host.NewAuthValue([]byte(secret))
	must.OK(t, err)
	key, err := issuer.NewKey(t.Context(), issuer.ModeFile, nil)
	must.OK(t, err)
	private, err := key.PEM()
	must.OK(t, err)
	lines := strings.Split(string(private.Reveal()), "\n")

	got := new(fakeJournal)
	log, fallback := newTestLogger(got)
	var output strings.Builder
	for name, value := range map[string]any{
		"token": token, "auth": auth, "key": key, "private key": private, "installed key": install.KeyPEM(private.Reveal()),
		"ticket": attest.Ticket(secret), "session": &bao.Session{Token: token, Host: "spire"}, "item": install.Item{Key: install.KeyPEM(private.Reveal())},
		"bytes": []byte(secret), "login": attest.LoginRequest{Ticket: attest.Ticket(secret)},
	} {
		lengthBefore := len(output.String())
		for _, wrapped := range []any{value, []any{value}, &value, map[string]any{name: value}, struct{ Inside any }{value}, struct{ inside any }{value}} {
			log.With("with", wrapped).Info("a line", "value", wrapped, slog.Group("group", "value", wrapped))
			fmt.Fprintln(&output, got.message, got.fields)
		}
		log.Error("failed", "error", fmt.Errorf("around %v: %w", token, errors.Join(errors.New("x"), fmt.Errorf("%v", key))))
		fmt.Fprintln(&output, got.message, got.fields)
		if len(output.String()) == lengthBefore {
			t.Fatal("nothing was logged")
		}
	}
	output.WriteString(fallback.String())
	for _, encoded := range []string{secret, hex.EncodeToString([]byte(secret)), base64.StdEncoding.EncodeToString([]byte(secret)),
		strings.Trim(fmt.Sprint([]byte(secret)), "[]"), lines[1], lines[2]} {
		if strings.Contains(output.String(), encoded) {
			t.Errorf("%q is in the log:\n%s", encoded, output.String())
		}
	}
	for _, placeholder := range []string{"[token]", "[private key]", "[ticket]", "[key]"} {
		if !strings.Contains(output.String(), placeholder) {
			t.Errorf("%s does not appear", placeholder)
		}
	}
}
