// SPDX-License-Identifier: Apache-2.0

package unitgen

import (
	"errors"
	"fmt"
	"slices"
	"strings"

	"funlab.casa/omen/internal/keylime"
	"funlab.casa/omen/internal/shared/config"
	"funlab.casa/omen/issuer"
)

// A plan holds the ordering and privileges that agent.toml requires for the agent unit and the
// unseal unit.
type plan struct {
	consumers     []string    // units that read the certificates and secrets
	earlyUnits    []EarlyUnit // consumers that cannot wait for the agent
	companions    []companion // other units that can read the same keys
	holdsBoot     bool        // whether all ordinary services wait for the unseal unit
	device        string      // TPM device node; "" if the TPM is a socket
	deviceMissing bool        // whether the device node does not exist yet
	socket        string      // path of the TPM's Unix socket, if any
	privileges    []string    // sorted extra privileges, such as a device path or privilegeSignals
}

// defaultDevice is the TPM device that the packaged units can access without a drop-in.
const defaultDevice = "/dev/tpmrm0"

// makePlan builds a plan from a configuration that has not been validated. It skips unusable
// settings and reports them in the error, so the plan is valid even if the error is not nil.
func makePlan(c *config.Config, exists func(path string) bool) (plan, error) {
	var p plan
	errs := []error{p.setTPM(c.TPM.Device, exists)}
	for _, cert := range c.Certificates {
		p.privileges = append(p.privileges, neededPrivileges(cert.Service)...)
		for _, unit := range unitsOf(&cert) {
			errs = append(errs, p.addConsumer(unit))
		}
	}
	for _, secret := range c.Secrets {
		if unit := secret.Service.Unit; unit != "" {
			errs = append(errs, p.addConsumer(unit))
		}
	}
	// The unseal unit has no network, so waiting for it is useless with a TPM that is reached over TCP.
	p.holdsBoot = hasUnnamedReader(c) && (p.device != "" || p.socket != "")
	if p.device != "" && p.device != defaultDevice {
		p.privileges = append(p.privileges, p.device)
	}
	slices.Sort(p.privileges)
	p.privileges = slices.Compact(p.privileges)
	return p, errors.Join(errs...)
}

// hasUnnamedReader reports whether a secret, or a key that may be sealed, has no unit. Any service may
// then be its reader.
func hasUnnamedReader(c *config.Config) bool {
	for _, cert := range c.Certificates {
		mode := issuer.Mode(cert.Key)
		mayBeSealed := mode != issuer.ModeFile && mode != issuer.ModeResident
		if cert.Profile == config.General && cert.Service.Unit == "" && mayBeSealed {
			return true
		}
	}
	return slices.ContainsFunc(c.Secrets, func(s config.Secret) bool { return s.Service.Unit == "" })
}

// addConsumer validates a unit name, and adds it to the units that wait for the agent's units.
func (p *plan) addConsumer(unit string) error {
	err := checkUnitName(unit)
	if err == nil && !slices.Contains(p.consumers, unit) {
		p.consumers = append(p.consumers, unit)
	}
	return err
}

// neededPrivileges returns the privileges that the agent needs to control a service that has no
// systemd unit. A reload command by itself needs no privileges, because systemd runs it as a
// separate unit.
func neededPrivileges(s config.Service) (privileges []string) {
	if len(s.Start) > 0 {
		privileges = append(privileges, privilegeStart)
	}
	if s.Signal != "" {
		privileges = append(privileges, privilegeProcesses, privilegeSignals)
	} else if s.Unit == "" && s.PIDFile != "" && len(s.Reload) > 0 {
		privileges = append(privileges, privilegeProcesses)
	}
	return privileges
}

func (p *plan) setTPM(device string, exists func(path string) bool) error {
	switch {
	case strings.HasPrefix(device, "unix:"):
		p.socket = strings.TrimPrefix(device, "unix:")
	case strings.HasPrefix(device, "tcp:"):
	case !deviceNodePattern.MatchString(device):
		return fmt.Errorf("invalid TPM device %q", device)
	default:
		p.device = device
		p.deviceMissing = !exists(device)
	}
	return nil
}

// unitsOf returns the units that read a certificate: the configured unit if there is one, and
// otherwise the default units of its Keylime profile.
func unitsOf(c *config.Certificate) []string {
	if unit := c.BootUnit(); unit != "" {
		return []string{unit}
	}
	profile, _ := keylime.Find(c.Profile)
	service, _ := keylime.Find(profile.Service)
	return service.Units
}
