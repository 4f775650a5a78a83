// SPDX-License-Identifier: Apache-2.0

package fleettest

import (
	"crypto/x509"
	"encoding/hex"
	"encoding/pem"
	"errors"
	"fmt"
	"net/http"
	"strconv"
	"strings"
	"time"

	"github.com/openbao/openbao/api/v2"

	"funlab.casa/omen/internal/testutil/must"
)

// CanWrite reports whether token has permission to write to path. The write itself may fail for
// other reasons.
func (f *Fleet) CanWrite(token, path string) bool {
	f.t.Helper()
	client, err := f.client.CloneWithHeaders()
	must.OK(f.t, err)
	client.SetToken(token)
	_, err = client.Logical().WriteWithContext(f.t.Context(), path, map[string]any{"csr": "none"})
	var responseErr *api.ResponseError
	if err != nil && !errors.As(err, &responseErr) {
		f.t.Fatal(err)
	}
	return err == nil || responseErr.StatusCode != http.StatusForbidden
}

// SignWith requests a certificate for name with a token, and returns when that certificate expires.
func (f *Fleet) SignWith(token, path, name string) (time.Time, error) {
	f.t.Helper()
	client, err := f.client.CloneWithHeaders()
	must.OK(f.t, err)
	client.SetToken(token)
	secret, err := client.Logical().WriteWithContext(f.t.Context(), path, map[string]any{"csr": newCSR(f.t, []string{name}), "ttl": "1000h"})
	if err != nil {
		return time.Time{}, err
	}
	seconds, err := strconv.ParseInt(fmt.Sprint(secret.Data["expiration"]), 10, 64)
	must.OK(f.t, err)
	return time.Unix(seconds, 0), nil
}

// EntityID returns the ID of the identity entity that OpenBao created when the host logged in.
func (f *Fleet) EntityID(h *Host) (id string) {
	f.t.Helper()
	accessor := f.Read("sys/" + AuthPath)["accessor"]
	return fmt.Sprint(f.Write("identity/lookup/entity", map[string]any{"alias_name": string(h.ID), "alias_mount_accessor": accessor})["id"])
}

// ShareEntity creates a userpass user who shares the host's identity entity, as happens when two
// entities are merged. It returns the user's token.
func (f *Fleet) ShareEntity(h *Host, username string) (token string) {
	f.t.Helper()
	f.Write("sys/auth/userpass", map[string]any{"type": "userpass"})
	f.Write("auth/userpass/users/"+username, map[string]any{"password": "correct horse", "token_policies": "default"})
	f.Write("identity/entity-alias", map[string]any{
		"name": username, "canonical_id": f.EntityID(h), "mount_accessor": f.Read("sys/auth/userpass")["accessor"],
	})
	secret, err := f.client.Logical().WriteWithContext(f.t.Context(), "auth/userpass/login/"+username, map[string]any{"password": "correct horse"})
	must.OK(f.t, err)
	return secret.Auth.ClientToken
}

// RevokedSerials returns the serial numbers on the mount's published CRL.
func (f *Fleet) RevokedSerials(mount string) []string {
	f.t.Helper()
	crlPEM := fmt.Sprint(f.Read(mount + "/cert/crl")["certificate"])
	block, _ := pem.Decode([]byte(crlPEM))
	if block == nil {
		f.t.Fatalf("%s has no revocation list: %s", mount, crlPEM)
	}
	crl, err := x509.ParseRevocationList(block.Bytes)
	must.OK(f.t, err)
	var serials []string
	for _, entry := range crl.RevokedCertificateEntries {
		digits := hex.EncodeToString(entry.SerialNumber.Bytes())
		var octets []string
		for ; digits != ""; digits = digits[2:] {
			octets = append(octets, digits[:2])
		}
		serials = append(serials, strings.Join(octets, ":"))
	}
	return serials
}

// CreateToken returns a new token with the given policies and the default policy.
func (f *Fleet) CreateToken(policies ...string) string {
	f.t.Helper()
	secret, err := f.client.Logical().WriteWithContext(f.t.Context(), "auth/token/create-orphan", map[string]any{"policies": policies, "ttl": "1h"})
	must.OK(f.t, err)
	return secret.Auth.ClientToken
}
