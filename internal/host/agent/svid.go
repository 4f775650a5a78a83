// SPDX-License-Identifier: Apache-2.0

package agent

import (
	"encoding/pem"
	"errors"
	"fmt"
	"slices"

	"github.com/spiffe/go-spiffe/v2/svid/x509svid"

	"funlab.casa/omen/install"
	"funlab.casa/omen/internal/host/workload"
	"funlab.casa/omen/internal/shared/config"
	"funlab.casa/omen/internal/system/account"
)

// WorkloadAPI returns the settings for the SPIFFE Workload API, or nil if the API is disabled. The
// SVID callback reads the installed certificate on each call, independently of any running renewal.
func (a *Agent) WorkloadAPI() *workload.Settings {
	w := a.config.WorkloadAPI
	c := a.certificate(w.Certificate)
	s, err := a.setOf(w.Certificate)
	if !w.Enabled() || c == nil || err != nil {
		return nil
	}
	return &workload.Settings{
		Socket: w.Socket,
		Allowed: func(uid uint32) bool {
			return slices.ContainsFunc(w.Users, func(u config.User) bool { return a.uidOf(u) == int64(uid) })
		},
		SVID: func() (*workload.SVID, error) { return loadSVID(s.installer, c.Name, c.URI) },
	}
}

// uidOf returns the UID of a user, or -1 if the user is unknown. It does not cache the result, so
// that users who are created later are found.
func (a *Agent) uidOf(u config.User) int64 {
	if number, isNumeric := u.UID(); isNumeric {
		return int64(number)
	}
	if user, err := account.ForRoot(a.root()).Find(string(u)); err == nil {
		return int64(user.UID)
	}
	return -1
}

// UnknownUsers returns the users in the [workload_api] table that do not exist on this host.
func (a *Agent) UnknownUsers() []config.User {
	return slices.DeleteFunc(slices.Clone(a.config.WorkloadAPI.Users), func(u config.User) bool { return a.uidOf(u) >= 0 })
}

// loadSVID returns the installed certificate as an X.509-SVID.
func loadSVID(installer *install.Installer, name, uri string) (*workload.SVID, error) {
	export, err := installer.Export(name)
	if err != nil {
		return nil, &workload.UnavailableError{Message: unavailableReason(err), Err: err}
	}
	id, err := x509svid.IDFromCert(export.Leaf)
	if err == nil && id.String() != uri {
		err = fmt.Errorf("the installed certificate is for %s, but agent.toml says %s", id, uri)
	}
	if err != nil {
		return nil, &workload.UnavailableError{Message: "the certificate has not been renewed yet", Err: err}
	}
	return &workload.SVID{
		ID: id.String(), TrustDomain: id.TrustDomain().IDString(), Chain: export.Chain, Bundle: export.Roots, NotAfter: export.Leaf.NotAfter,
		Key: func() []byte {
			block, _ := pem.Decode(export.Key)
			return block.Bytes
		},
	}, nil
}

// unavailableReason returns the message that Workload API clients get for err. The message reveals
// no details about this host.
func unavailableReason(err error) string {
	switch {
	case errors.Is(err, install.ErrNotInstalled):
		return "the certificate is not installed yet"
	case errors.Is(err, install.ErrUnverified):
		return "the new certificate is not verified yet"
	case errors.Is(err, install.ErrKeyInTPM):
		return "the key is in the TPM and cannot be exported"
	case errors.Is(err, install.ErrNoPlainKey):
		return "the key is sealed"
	}
	return "the certificate cannot be exported"
}
