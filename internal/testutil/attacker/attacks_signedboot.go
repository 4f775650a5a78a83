// SPDX-License-Identifier: Apache-2.0

package attacker

import (
	"context"
	"strings"

	"github.com/google/go-tpm/tpm2"

	"funlab.casa/omen/attest"
)

const (
	threatSignedBoot = "edited command line, new signer or disabled shim, disguised in the unhashed parts of the event log"
	shimGUID         = "\x50\xab\x5d\x60\x46\xe0\x00\x43\xab\xb6\x3d\xd8\x10\xdd\x8b\x23"
)

func shimEvent(name, value string) Event {
	data := marshalUEFIVariable(name, value)
	copy(data, shimGUID)
	return Event{PCR: 7, Type: EventVariableConfig, Data: data}
}

// A substitution pairs an unwanted event with the corresponding event of the accepted boot.
type substitution struct {
	name      string
	good, bad Event
}

func signedBootSubstitutions() []substitution {
	grub := func(command string) Event { return Event{PCR: 8, Type: EventIPL, Data: []byte(command)} }
	systemdBoot := func(options string) Event {
		utf16 := strings.Join(strings.Split(options, ""), "\x00") + "\x00"
		return Event{PCR: 12, Type: EventIPL, Data: []byte(utf16)}
	}
	return []substitution{
		{"command line", grub("linux /vmlinuz ro"), grub("linux /vmlinuz ro init=/bin/bash")},
		{"systemd-boot's command line", systemdBoot("ro"), systemdBoot("ro init=/bin/bash")},
		{"signer", shimEvent("MokListRT", strings.Repeat("a", 32)), shimEvent("MokListRT", strings.Repeat("b", 32))},
		{"shim's validation", shimEvent("MokSBState", "\x00"), shimEvent("MokSBState", "\x01")},
	}
}

// A disguise changes the log of a TPM whose last event is unwanted.
type disguise func(t *TPM, good Event) error

// rewriteLastEvent returns a disguise that keeps the event's digests.
func rewriteLastEvent(rewrite func(e *Event, good Event)) disguise {
	return func(t *TPM, good Event) error {
		e := &t.Events[len(t.Events)-1]
		digests := map[tpm2.TPMAlgID][]byte{}
		for _, bank := range banks {
			digest, err := e.digest(bank)
			if err != nil {
				return err
			}
			digests[bank] = digest
		}
		e.Digests = digests
		rewrite(e, good)
		return nil
	}
}

func signedBootAttacks() (attacks []Attack) {
	for _, s := range signedBootSubstitutions() {
		labelRule := attest.RuleEventLog
		if s.bad.PCR != 7 {
			labelRule = attest.RuleBootPolicy
		}
		textRule := attest.RuleEventLog
		if s.bad.PCR == 12 { // an event whose text does not match its digest counts as a new step
			textRule = attest.RuleBootPolicy
		}
		attacks = append(attacks,
			s.attack("with another type", attest.RuleBootPolicy, rewriteLastEvent(func(e *Event, _ Event) { e.Type = EventSeparator })),
			s.attack("with another label", labelRule, rewriteLastEvent(func(e *Event, _ Event) { e.Data = append([]byte("module_cmdline: "), e.Data...) })),
			s.attack("with the accepted text", textRule, rewriteLastEvent(func(e *Event, good Event) { e.Data = good.Data })),
			s.attack("without text", textRule, rewriteLastEvent(func(e *Event, _ Event) { e.Data = nil })),
			s.attack("replaced", attest.RuleEventLog, rewriteLastEvent(func(e *Event, good Event) { *e = good })),
			s.attack("followed by the accepted event", attest.RuleBootPolicy, func(t *TPM, good Event) error { return t.Measure(good) }),
			s.attack("dropped", attest.RuleEventLog, func(t *TPM, _ Event) error {
				t.Events = t.Events[:len(t.Events)-1]
				return nil
			}),
		)
	}
	return attacks
}

func (sub substitution) attack(name string, rule attest.Rule, hide disguise) Attack {
	prepare := func(ctx context.Context, s *Scenario) (Attempt, error) {
		for _, accepted := range signedBootSubstitutions() {
			if err := s.Host.Measure(accepted.good); err != nil {
				return nil, err
			}
		}
		if err := s.EnforceSignedBoot(ctx, s.Host); err != nil {
			return nil, err
		}
		t := s.Host.Clone()
		if err := t.Measure(sub.bad); err != nil {
			return nil, err
		}
		l := s.newLogin()
		l.Measured = true
		return s.loginAttempt(t, l), hide(t, sub.good)
	}
	return Attack{Name: "signed-boot/" + sub.name + " " + name, Threat: threatSignedBoot, Rule: rule, ReadsLog: true, needsSignedBoot: true, Prepare: prepare}
}
