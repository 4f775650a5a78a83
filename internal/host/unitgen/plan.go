// SPDX-License-Identifier: Apache-2.0

package unitgen

import (
	"errors"
	"fmt"
	"slices"
	"strings"

	"funlab.casa/omen/install/keylime"
	"funlab.casa/omen/internal/host/config"
)

// plan is what agent.toml asks of the two units.
type plan struct {
	consumers     []string    // units that read the certificates and secrets
	early         []Early     // those of them that cannot wait for the agent
	companions    []companion // other units that can read the same keys
	device        string      // node of the TPM, "" for a socket
	deviceMissing bool        // the node is not there yet
	usesSocket    bool        // the TPM is behind a socket of the file system
	needs         []string    // beyond the agent's unit as shipped, sorted: a device, and the words of needsOf
}

// defaultDevice is what the units as shipped leave open.
const defaultDevice = "/dev/tpmrm0"

// makePlan reads the plan out of a configuration in which nothing is checked. What
// cannot be used is left out, and said in the error.
func makePlan(c *config.Config, exists func(path string) bool) (plan, error) {
	var p plan
	errs := []error{p.setTPM(c.TPM.Device, exists)}
	for _, cert := range c.Certificates {
		p.needs = append(p.needs, needsOf(cert.Service)...)
		for _, unit := range unitsOf(&cert) {
			errs = append(errs, p.addConsumer(unit))
		}
	}
	for _, secret := range c.Secrets {
		if unit := secret.Service.Unit; unit != "" {
			errs = append(errs, p.addConsumer(unit))
		}
	}
	if p.device != "" && p.device != defaultDevice {
		p.needs = append(p.needs, p.device)
	}
	slices.Sort(p.needs)
	p.needs = slices.Compact(p.needs)
	return p, errors.Join(errs...)
}

// addConsumer has a unit wait for ours.
func (p *plan) addConsumer(unit string) error {
	err := checkUnitName(unit)
	if err == nil && !slices.Contains(p.consumers, unit) {
		p.consumers = append(p.consumers, unit)
	}
	return err
}

// needsOf returns what the agent needs for a service without a unit. A reload command alone needs
// nothing: systemd runs it as a unit of its own.
func needsOf(s config.Service) (needs []string) {
	if len(s.Start) > 0 {
		needs = append(needs, needsStart)
	}
	if s.Signal != "" {
		needs = append(needs, needsProcesses, needsSignals)
	} else if s.Unit == "" && s.PIDFile != "" && len(s.Reload) > 0 {
		needs = append(needs, needsProcesses)
	}
	return needs
}

func (p *plan) setTPM(device string, exists func(path string) bool) error {
	switch {
	case strings.HasPrefix(device, "unix:"):
		p.usesSocket = true
	case strings.HasPrefix(device, "tcp:"):
	case !deviceNodePattern.MatchString(device):
		return fmt.Errorf("device %q", device)
	default:
		p.device, p.deviceMissing = device, !exists(device)
	}
	return nil
}

// unitsOf are the units that read a certificate: the one that is named, or those that
// the profile looks for.
func unitsOf(c *config.Certificate) []string {
	if c.Service.Unit != "" {
		return []string{c.Service.Unit}
	}
	profile, _ := keylime.Find(c.Profile)
	service, _ := keylime.Find(profile.Service)
	return service.Units
}
