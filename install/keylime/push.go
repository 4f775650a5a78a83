// SPDX-License-Identifier: Apache-2.0

package keylime

import (
	"cmp"
	"slices"
)

// The ports of a registrar, and the settings by which an agent finds them.
const (
	plainPort, plainPortKey = "8890", "registrar_port"
	tlsPort, tlsPortKey     = "8891", "registrar_tls_port"
)

// withPort adds the registrar's TLS port for an agent of the push model: rust-keylime 0.2.9
// takes registrar_port with TLS too. Later ones have a setting of its own. A configured port
// is kept.
func (d DropIn) withPort(root string) ([]Setting, error) {
	if d.Profile.Name != PushAgent {
		return d.Settings, nil
	}
	settings, err := d.Profile.Load(root)
	if err != nil {
		return nil, err
	}
	chosen := settings.Get(plainPortKey, "")
	if chosen == plainPort {
		chosen = ""
	}
	port := cmp.Or(settings.Get(tlsPortKey, ""), chosen, tlsPort)
	return append(slices.Clone(d.Settings), Setting{plainPortKey, port}), nil
}
