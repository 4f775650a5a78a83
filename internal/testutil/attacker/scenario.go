// SPDX-License-Identifier: Apache-2.0

package attacker

import (
	"context"
	"fmt"
)

// Setting describes the server under test and provides what the attacks need to run against it.
type Setting struct {
	Server   Server
	Role     string  // name of a role that enrols hosts by allow-list
	Audience string  // audience string that the server expects
	Vendor   *Vendor // vendor that the server and the role trust
	EK       KeyKind // EK type of the generated TPMs

	// Enrol registers t with the server as a host that may use Role.
	Enrol func(ctx context.Context, t *TPM) error

	// OtherRole is an existing role that the enrolled hosts may not use. If it is empty, the
	// attacks that need such a role do not apply.
	OtherRole string
	// Pinned makes each host log in once before the attack. The server then has the host's AK
	// pinned, and issues challenges of kind "known". Pinned must be false if the role requires
	// credential activation on every login.
	Pinned bool
	// ReadsLog indicates that the role verifies the PCR values and event log when a host's boot
	// state has changed.
	ReadsLog bool
	// EnforceSignedBoot makes the server accept only the signers and kernel options of t's current
	// boot. If it is nil, the attacks on that policy do not apply.
	EnforceSignedBoot func(ctx context.Context, t *TPM) error
}

// Scenario is the fixture for one attack. It holds three newly created TPMs from the same vendor.
type Scenario struct {
	Setting
	Host     *TPM // enrolled host
	Second   *TPM // another enrolled host
	Stranger *TPM // TPM that is not enrolled
}

// Open creates the TPMs of a new Scenario and enrols its two hosts.
func (s Setting) Open(ctx context.Context) (*Scenario, error) {
	scenario := &Scenario{Setting: s}
	for _, t := range []**TPM{&scenario.Host, &scenario.Second, &scenario.Stranger} {
		var err error
		if *t, err = NewTPM(s.Vendor, s.EK); err != nil {
			return nil, err
		}
		if s.ReadsLog {
			err = (*t).Measure(PlainBoot()...)
		}
		if err != nil {
			return nil, err
		}
	}
	for _, t := range []*TPM{scenario.Host, scenario.Second} {
		if err := s.Enrol(ctx, t); err != nil {
			return nil, fmt.Errorf("enrol: %w", err)
		}
		if !s.Pinned {
			continue
		}
		if err := scenario.LoginHonestly(ctx, t); err != nil {
			return nil, err
		}
	}
	return scenario, nil
}

// newLogin returns the parameters of an honest login, modified by the given functions.
func (s *Scenario) newLogin(mutate ...func(*Login)) Login {
	l := Login{Role: s.Role, Audience: s.Audience}
	for _, b := range mutate {
		b(&l)
	}
	return l
}

// LoginHonestly performs an honest login as t and returns an error unless the server issues a
// token.
func (s *Scenario) LoginHonestly(ctx context.Context, t *TPM) error {
	resp, err := t.Attest(ctx, s.Server, s.newLogin())
	if err != nil {
		return fmt.Errorf("honest login: %w", err)
	}
	if !resp.HasToken() {
		return fmt.Errorf("honest login: %w", &RefusedError{Answer: resp})
	}
	return nil
}

// hostWithChangedBoot returns a clone of the host that has honestly measured an additional boot
// loader.
func (s *Scenario) hostWithChangedBoot() (*TPM, error) {
	t := s.Host.Clone()
	return t, t.Measure(Event{PCR: 4, Type: EventBootServices, Data: []byte("another boot loader, 32 bytes...")})
}
