// SPDX-License-Identifier: Apache-2.0

package program

import (
	"slices"
	"strings"

	"funlab.casa/omen/internal/keylime"
	"funlab.casa/omen/internal/shared/report"
	"funlab.casa/omen/internal/util/errhint"
)

// Arguments of the join command that are not program names. Prefixing an argument with
// [NegationPrefix] turns the feature off.
const (
	Trust          = "trust"          // add the fleet's root CAs to the system trust store
	TrustAnyName   = "trust-any-name" // like Trust, but also for root CAs without name constraints
	Quarantine     = "quarantine"     // let this host quarantine others that fail attestation
	SecretPrefix   = "secret:"        // prefix of "secret:NAME"
	NegationPrefix = "no-"

	PushAgent            = keylime.PushAgent // run Keylime's push model agent, which has no certificate
	KeylimeSettingPrefix = "keylime:"        // prefix of "keylime:KEY=VALUE", a setting for agent.toml
)

// MaxSecrets is the maximum number of secrets per host.
const MaxSecrets = 32

// AnyNameWarning explains the risk of trusting a root CA that has no name constraints.
const AnyNameWarning = "anyone who controls OpenBao can then pose as any website to that host"

// These notes explain the limitations of the system trust store. Both are shown when a root CA is
// added to a host.
const (
	TrustVisibilityNote = "running programs see a new root in the system trust store only after a restart. " +
		"Browsers, Node.js from nodejs.org and Python's certifi have their own stores, and do not see it"
	NameConstraintsNote = "Java and Erlang ignore the root's domain limit, so anyone who has its key can impersonate any site to them. " +
		"Mbed TLS cannot load the root, and some programs that use it then reject the whole trust store"
)

// TrustChangeNote is shown whenever a root CA is added to or removed from the system trust store.
const TrustChangeNote = "running programs keep the roots that they have loaded until you restart them"

// An Extra is a parsed argument of the join command that is not a program name, such as "trust" or
// "secret:wifi".
type Extra struct {
	Kind    string // Trust, TrustAnyName, Quarantine, Secret, PushAgent or KeylimeSettingPrefix
	Name    string // name of the secret or Keylime setting
	Negated bool   // whether the argument starts with NegationPrefix
	Value   string // value of the Keylime setting
}

// String formats e as an argument of the join command.
func (e Extra) String() string {
	switch {
	case e.Negated:
		return NegationPrefix + e.Kind + e.Name
	case e.Kind == KeylimeSettingPrefix:
		return e.Kind + e.Name + "=" + e.Value
	}
	return e.Kind + e.Name
}

// subject returns an identifier for the feature that e configures. Two different arguments with the
// same subject contradict each other.
func (e Extra) subject() string { return strings.Replace(e.Kind, TrustAnyName, Trust, 1) + e.Name }

func parseExtra(arg string) (e Extra, isExtra bool) {
	e.Kind, e.Negated = strings.CutPrefix(arg, NegationPrefix)
	if name, ok := strings.CutPrefix(e.Kind, SecretPrefix); ok {
		return Extra{Kind: SecretPrefix, Name: name, Negated: e.Negated}, true
	}
	if setting, ok := strings.CutPrefix(e.Kind, KeylimeSettingPrefix); ok {
		key, value, _ := strings.Cut(setting, "=")
		return Extra{Kind: KeylimeSettingPrefix, Name: key, Value: value, Negated: e.Negated}, true
	}
	return e, slices.Contains([]string{Trust, TrustAnyName, Quarantine, PushAgent}, e.Kind)
}

// IsExtra reports whether the join command parses arg as an [Extra] rather than as a program name.
func IsExtra(arg string) bool {
	_, ok := parseExtra(arg)
	return ok
}

// SecretNameHint describes the valid names for a secret.
const SecretNameHint = "use up to 64 characters of a-z, 0-9, dot, hyphen and underscore, beginning with a letter or digit" //nolint:gosec // a hint, not a credential

// CheckSecretName returns an error if name is not valid as the name of a secret.
func CheckSecretName(name string) error {
	if !report.ValidName(name) {
		return errhint.Errorf(SecretNameHint, "%q cannot be the name of a secret", name)
	}
	return nil
}

// SplitArgs validates the arguments of a join command, and separates them into program names and
// extras. It removes duplicates.
func SplitArgs(args []string) (programs []string, extras []Extra, err error) {
	for _, arg := range args {
		e, isExtra := parseExtra(arg)
		previous := slices.IndexFunc(extras, func(x Extra) bool { return x.subject() == e.subject() })
		switch {
		case !isExtra:
			programs = append(programs, arg)
			err = CheckName(arg)
		case previous >= 0 && extras[previous] != e:
			err = errhint.Errorf("pass only one of them", "%s contradicts %s", arg, extras[previous])
		case previous >= 0:
			// Ignore an exact duplicate.
		case e.Kind == SecretPrefix:
			extras = append(extras, e)
			err = CheckSecretName(e.Name)
		case e.Kind == KeylimeSettingPrefix:
			extras = append(extras, e)
			err = checkKeylimeExtra(e)
		default:
			extras = append(extras, e)
		}
		if err != nil {
			return nil, nil, err
		}
	}
	return SortNames(programs), extras, nil
}

// FormatExtras formats extras as arguments of the join command.
func FormatExtras(extras []Extra) (args []string) {
	for _, e := range extras {
		args = append(args, e.String())
	}
	return args
}
