// SPDX-License-Identifier: Apache-2.0

package scenarios

import (
	"bytes"
	"context"
	"fmt"
	"strings"
	"syscall"

	"funlab.casa/omen/internal/testutil/testnet"
)

// An Endpoint is the TLS port of a Keylime service.
type Endpoint struct {
	Host    *testnet.Host
	Name    string // certificate name in /etc/keylime/certs
	Address string
}

// Endpoints returns the endpoints of the verifier, the registrar and the agent, in that order.
func (env *Env) Endpoints() []Endpoint {
	return []Endpoint{
		{env.Spire, "verifier", testnet.SpireIP + ":8881"},
		{env.Spire, "registrar", testnet.SpireIP + ":8891"},
		{env.Auth, "agent", testnet.AuthIP + ":9002"},
	}
}

// Renew runs "omen-agent renew" on h. An exit code other than wantCode is an error.
func Renew(ctx context.Context, h *testnet.Host, wantCode int) (testnet.Result, error) {
	result, err := h.RunAgent(ctx, "--config", testnet.AgentConfig, "renew")
	if err == nil && result.Code != wantCode {
		err = result.ExitCodeError(h, wantCode)
	}
	return result, err
}

// RenewSpireHost renews the four certificates on host spire, and checks their files and services.
func RenewSpireHost(ctx context.Context, env *Env) (string, error) {
	if _, err := Renew(ctx, env.Spire, 0); err != nil {
		return "", err
	}
	for _, name := range []string{"verifier", "verifier-client", "registrar", "tenant"} {
		if err := checkFiles(env.Spire, name, "keylime"); err != nil {
			return "", err
		}
	}
	for _, e := range env.Endpoints()[:2] {
		if err := env.checkServed(ctx, e); err != nil {
			return "", err
		}
		if err := checkUser(ctx, e, "keylime"); err != nil {
			return "", err
		}
	}
	return "four certificates; 8881 and 8891 serve theirs, as user keylime", nil
}

// RenewAuthHost renews the Keylime agent's certificate on host auth, and checks its files and service.
func RenewAuthHost(ctx context.Context, env *Env) (string, error) {
	if _, err := Renew(ctx, env.Auth, 0); err != nil {
		return "", err
	}
	agent := env.Endpoints()[2]
	if err := checkFiles(env.Auth, "agent", "keylime"); err != nil {
		return "", err
	}
	if err := env.checkServed(ctx, agent); err != nil {
		return "", err
	}
	if err := checkUser(ctx, agent, "keylime"); err != nil {
		return "", err
	}
	return "9002 serves it, as user keylime; Debian 12 has no package of the Rust agent: a fake reads its files in the same way", nil
}

// RenewAgain renews on both hosts, and checks that every endpoint serves a new certificate.
func RenewAgain(ctx context.Context, env *Env) (string, error) {
	var oldSerials [][]byte
	for _, e := range env.Endpoints() {
		leaf, err := e.Host.InstalledCertificate(e.Name)
		if err != nil {
			return "", err
		}
		oldSerials = append(oldSerials, leaf.SerialNumber.Bytes())
	}
	for _, h := range []*testnet.Host{env.Spire, env.Auth} {
		if _, err := Renew(ctx, h, 0); err != nil {
			return "", err
		}
	}
	var changes []string
	for i, e := range env.Endpoints() {
		if err := env.checkServed(ctx, e); err != nil {
			return "", err
		}
		leaf, err := e.Host.InstalledCertificate(e.Name)
		if err != nil {
			return "", err
		}
		serial := leaf.SerialNumber.Bytes()
		if bytes.Equal(serial, oldSerials[i]) {
			return "", fmt.Errorf("%s still has the old certificate (%x)", e.Name, serial)
		}
		changes = append(changes, fmt.Sprintf("%s %.2x→%.2x", e.Name, oldSerials[i], serial))
	}
	return "serial numbers: " + strings.Join(changes, ", "), nil
}

// checkServed checks that the endpoint serves its installed leaf certificate.
func (env *Env) checkServed(ctx context.Context, e Endpoint) error {
	installed, err := e.Host.InstalledCertificate(e.Name)
	if err != nil {
		return err
	}
	served, err := env.Network.ServedCertificate(ctx, e.Address)
	if err != nil {
		return err
	}
	if !served.Equal(installed) {
		return fmt.Errorf("%s serves %x, but %x is installed", e.Address, served.SerialNumber, installed.SerialNumber)
	}
	return nil
}

// checkFiles checks that the certificate is world-readable, and that only owner can read the key.
func checkFiles(h *testnet.Host, name, owner string) error {
	user, err := h.User(owner)
	if err != nil {
		return err
	}
	key, err := h.Stat(testnet.CertsDir + "/" + name + ".key")
	if err != nil {
		return err
	}
	uid := int(key.Sys().(*syscall.Stat_t).Uid)
	if key.Mode().Perm() != 0o600 || uid != user.UID {
		return fmt.Errorf("%s:%s.key has mode %v and owner %d, not 0600 and %s", h.Name, name, key.Mode(), uid, owner)
	}
	certificate, err := h.Stat(testnet.CertsDir + "/" + name + ".crt")
	if err == nil && certificate.Mode().Perm() != 0o644 {
		err = fmt.Errorf("%s:%s.crt has mode %v, not 0644", h.Name, name, certificate.Mode())
	}
	return err
}

// checkUser checks that the endpoint's service runs as owner.
func checkUser(ctx context.Context, e Endpoint, owner string) error {
	pid, err := e.Host.ReadFile("/run/omen-agent/" + e.Name + ".pid")
	if err != nil {
		return err
	}
	result, err := e.Host.MustRun(ctx, "stat", "-c", "%U", "/proc/"+strings.TrimSpace(string(pid)))
	if err != nil {
		return err
	}
	if got := strings.TrimSpace(result.Stdout); got != owner {
		return fmt.Errorf("%s runs as %s, not as %s", e.Name, got, owner)
	}
	return nil
}
