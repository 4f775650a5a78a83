// SPDX-License-Identifier: Apache-2.0

package testnet

import (
	"context"
	"fmt"
	"os"
	"path/filepath"
	"regexp"
	"strings"
)

// AgentUUID is the UUID of the Keylime agent on host auth. It is the default in Keylime's
// configuration template.
const AgentUUID = "d432fbb3-d2f1-4a97-9ef7-75bd81c00000"

// A Component is a part of Keylime that has its own main configuration file.
type Component string

// The components of Keylime.
const (
	Verifier  Component = "verifier"
	Registrar Component = "registrar"
	Tenant    Component = "tenant"
	Agent     Component = "agent"
)

// ConfigFile returns the path of the component's main configuration file.
func (c Component) ConfigFile() string { return "/etc/keylime/" + string(c) + ".conf" }

// InstallKeylime is like [Network.InstallStockKeylime], but also sets the hosts' addresses in the
// main configuration files, as an administrator would.
func (n *Network) InstallKeylime(ctx context.Context, h *Host, components ...Component) error {
	return n.installKeylime(ctx, h, components, func(c Component) map[string]string { return addressSettings(h, c) })
}

// InstallStockKeylime installs what Keylime's packages would install: the keylime user's
// directories and the unmodified configuration files. It does not start any service.
func (n *Network) InstallStockKeylime(ctx context.Context, h *Host, components ...Component) error {
	return n.installKeylime(ctx, h, components, func(Component) map[string]string { return nil })
}

func (n *Network) installKeylime(ctx context.Context, h *Host, components []Component, settings func(Component) map[string]string) error {
	for _, dir := range []struct{ mode, path string }{
		{"0700", "/var/lib/keylime"}, {"0700", "/run/keylime"}, {"0750", "/var/log/keylime"}, {"0500", "/etc/keylime"},
	} {
		if _, err := h.MustRun(ctx, "install", "-d", "-o", "keylime", "-g", "keylime", "-m", dir.mode, dir.path); err != nil {
			return err
		}
	}
	for _, c := range components {
		n.WatchLog(h, "/var/log/keylime/"+string(c)+".log")
	}
	for _, name := range append([]Component{"ca", "logging"}, components...) {
		if err := n.installMainConfig(ctx, h, name, settings(name)); err != nil {
			return err
		}
	}
	return nil
}

func (n *Network) installMainConfig(ctx context.Context, h *Host, name Component, settings map[string]string) error {
	text, err := n.KeylimeTemplate(name)
	if err != nil {
		return err
	}
	for key, value := range settings {
		if text, err = setKey(text, key, value); err != nil {
			return fmt.Errorf("%s: %w", name.ConfigFile(), err)
		}
	}
	dropIns := name.ConfigFile() + ".d"
	if _, err := h.MustRun(ctx, "install", "-d", "-o", "keylime", "-g", "keylime", "-m", "0500", dropIns); err != nil {
		return err
	}
	user, err := h.User("keylime")
	if err != nil {
		return err
	}
	return h.WriteFileAs(name.ConfigFile(), []byte(text), 0o400, user.UID, user.GID)
}

// KeylimeTemplate returns the component's main configuration file as Keylime's own tool generates
// it.
func (n *Network) KeylimeTemplate(name Component) (string, error) {
	text, err := os.ReadFile(filepath.Join(n.Tools.Venv, "share", "keylime", string(name)+".conf"))
	if err != nil {
		return "", fmt.Errorf("find Keylime's configuration: %w: run make setup", err)
	}
	return string(text), nil
}

// addressSettings returns the IP address settings for a component that runs on h.
func addressSettings(h *Host, name Component) map[string]string {
	switch name {
	case Verifier:
		return map[string]string{"ip": h.IP, "registrar_ip": SpireIP}
	case Registrar:
		return map[string]string{"ip": h.IP}
	case Tenant:
		return map[string]string{"verifier_ip": SpireIP, "registrar_ip": SpireIP}
	case Agent:
		return map[string]string{"ip": quote(h.IP), "contact_ip": quote(h.IP), "registrar_ip": quote(SpireIP)}
	default:
		return nil
	}
}

func quote(s string) string { return `"` + s + `"` }

// setKey returns the configuration text with the value of key replaced.
func setKey(text, key, value string) (string, error) {
	line, err := findKeyLine(text, key)
	if err != nil {
		return "", err
	}
	return strings.Replace(text, line, key+" = "+value, 1), nil
}

// findKeyLine returns the line of text that sets key. It fails unless there is exactly one such
// line.
func findKeyLine(text, key string) (string, error) {
	lines := regexp.MustCompile(`(?m)^`+regexp.QuoteMeta(key)+`[ \t]*=.*$`).FindAllString(text, -1)
	if len(lines) != 1 {
		return "", fmt.Errorf("%d lines set %s, not one", len(lines), key)
	}
	return lines[0], nil
}

// KeylimeTenant runs keylime_tenant on the host. A nonzero exit code is an error.
func (h *Host) KeylimeTenant(ctx context.Context, args ...string) (Result, error) {
	return h.MustRun(ctx, "/usr/bin/keylime_tenant", args...)
}

// StoreRuntimePolicy stores a named runtime policy in the verifier. The host must have a working
// keylime_tenant.
func (h *Host) StoreRuntimePolicy(ctx context.Context, name string, policy []byte) error {
	const file = "/run/runtime-policy.json"
	if err := h.WriteFile(file, policy, 0o644); err != nil {
		return err
	}
	_, err := h.KeylimeTenant(ctx, "-c", "addruntimepolicy", "--runtime-policy-name", name, "--runtime-policy", file)
	return err
}
