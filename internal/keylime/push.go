// SPDX-License-Identifier: Apache-2.0

package keylime

import (
	"cmp"
	"path/filepath"
	"slices"
	"strings"
)

// The registrar's default ports, and the keys that configure them in a Keylime agent.
const (
	defaultHTTPPort, httpPortKey = "8890", "registrar_port"
	defaultTLSPort, tlsPortKey   = "8891", "registrar_tls_port"
)

// settingsWithRegistrarPort returns the drop-in's settings. For a push agent, it also sets
// registrar_port to the registrar's TLS port, and preserves a port that the operator chose.
// rust-keylime 0.2.9 uses registrar_port for TLS too, whereas later versions have a separate key.
func (d DropIn) settingsWithRegistrarPort(root string) ([]Setting, error) {
	if d.Profile.Name != PushAgent {
		return d.Settings, nil
	}
	settings, err := d.Profile.Load(root)
	if err != nil {
		return nil, err
	}
	return append(slices.Clone(d.Settings), Setting{httpPortKey, settings.registrarTLSPort()}), nil
}

func (s Settings) registrarTLSPort() string {
	configured := s.Get(httpPortKey, "")
	if configured == defaultHTTPPort {
		configured = ""
	}
	return cmp.Or(s.Get(tlsPortKey, ""), configured, defaultTLSPort)
}

// RegistrarTLS returns the host and port at which a push agent registers, and the CA file that it
// verifies the registrar with. ok is false unless the agent uses TLS with a CA file that is named
// by its absolute path, as Omen's drop-in does.
func (s Settings) RegistrarTLS() (host, port, caFile string, ok bool) {
	caFile = s.Get("registrar_tls_ca_cert", "")
	if s.Get("registrar_tls_enabled", "") != "true" || !filepath.IsAbs(caFile) {
		return "", "", "", false
	}
	host = strings.Trim(s.Get("registrar_ip", "127.0.0.1"), "[]")
	return host, s.registrarTLSPort(), caFile, true
}
