// SPDX-License-Identifier: Apache-2.0

package testnet

// A LegacyRenewal holds exact copies of the files that renewed certificates before Omen: a script
// with an embedded token, and the service and timer that run it daily.
type LegacyRenewal struct{ Script, Service, Timer []byte }

// Paths of the legacy renewal files on a host.
const (
	LegacyScriptFile  = "/usr/local/bin/renew-keylime-certs.sh"
	LegacyServiceFile = "/etc/systemd/system/renew-keylime-certs.service"
	LegacyTimerFile   = "/etc/systemd/system/renew-keylime-certs.timer"
)

// ReadLegacyRenewal returns the legacy renewal files from the embedded test data.
func ReadLegacyRenewal() (r LegacyRenewal, err error) {
	for name, dst := range map[string]*[]byte{"script": &r.Script, "service": &r.Service, "timer": &r.Timer} {
		if *dst, err = legacyFiles.ReadFile("testdata/seed/renew-keylime-certs." + name); err != nil {
			return r, err
		}
	}
	return r, nil
}
