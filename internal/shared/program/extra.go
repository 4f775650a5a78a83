// SPDX-License-Identifier: Apache-2.0

package program

import (
	"slices"
	"strings"

	"funlab.casa/omen/attest/report"
	"funlab.casa/omen/install/keylime"
	"funlab.casa/omen/internal/util/errhint"
)

// Words of a join line that are no programs. With Not before it, a word is taken back.
const (
	Trust        = "trust"          // the fleet's roots go into the system's trust store
	TrustAnyName = "trust-any-name" // even those that may sign for any name
	Quarantine   = "quarantine"     // the host quarantines those that Keylime fails
	Secret       = "secret:"        // followed by the name of a secret
	Not          = "no-"

	PushAgent      = keylime.PushAgent // the host runs Keylime's push model agent, which has no certificate
	KeylimeSetting = "keylime:"        // followed by KEY=VALUE, a key of [keylime] in agent.toml
)

// MaxSecrets is how many secrets a host can have.
const MaxSecrets = 32

// AnyNameWarning says what trusting a root without name limits means.
const AnyNameWarning = "whoever controls OpenBao can then pose as any website to that host"

// What a root in the system trust store does not do. Both are shown when a host gets the root.
const (
	TrustReachNote = "running programs see a new root in the system trust store only after a restart. " +
		"Browsers, Node.js and Python's certifi have their own stores, and do not see it"
	TrustLimitNote = "Java and Erlang ignore the root's domain limit, so whoever has its key can impersonate any site to them. " +
		"Mbed TLS cannot load the root, and some programs that use it then reject the whole trust store"
)

// TrustChangeNote is shown whenever a root enters or leaves the system trust store.
const TrustChangeNote = "running programs keep the roots that they have loaded until you restart them"

// An Extra is a word of a join line that is no program.
type Extra struct {
	Kind  string // Trust, TrustAnyName, Quarantine, Secret, PushAgent or KeylimeSetting
	Name  string // of the secret or the setting
	Off   bool   // the host gives it up
	Value string // of the setting
}

// String returns the word.
func (e Extra) String() string {
	switch {
	case e.Off:
		return Not + e.Kind + e.Name
	case e.Kind == KeylimeSetting:
		return e.Kind + e.Name + "=" + e.Value
	}
	return e.Kind + e.Name
}

// subject returns what the word is about. A line says one thing about each subject.
func (e Extra) subject() string { return strings.Replace(e.Kind, TrustAnyName, Trust, 1) + e.Name }

func parseExtra(arg string) (e Extra, isExtra bool) {
	e.Kind, e.Off = strings.CutPrefix(arg, Not)
	if name, ok := strings.CutPrefix(e.Kind, Secret); ok {
		return Extra{Kind: Secret, Name: name, Off: e.Off}, true
	}
	if setting, ok := strings.CutPrefix(e.Kind, KeylimeSetting); ok {
		key, value, _ := strings.Cut(setting, "=")
		return Extra{Kind: KeylimeSetting, Name: key, Value: value, Off: e.Off}, true
	}
	return e, slices.Contains([]string{Trust, TrustAnyName, Quarantine, PushAgent}, e.Kind)
}

// IsExtra reports whether a join line takes a word for an [Extra].
func IsExtra(arg string) bool {
	_, ok := parseExtra(arg)
	return ok
}

// NameRule says how a secret can be named.
const NameRule = "use up to 64 characters of a-z, 0-9, dot, hyphen and underscore, beginning with a letter or digit"

// CheckSecret says why a secret cannot have this name.
func CheckSecret(name string) error {
	if !report.ValidName(name) {
		return errhint.Errorf(NameRule, "%q cannot be the name of a secret", name)
	}
	return nil
}

// Split checks the words of a join line. It returns its programs and its other words, each once.
func Split(args []string) (programs []string, extras []Extra, err error) {
	for _, arg := range args {
		e, isExtra := parseExtra(arg)
		previous := slices.IndexFunc(extras, func(x Extra) bool { return x.subject() == e.subject() })
		switch {
		case !isExtra:
			programs, err = append(programs, arg), Check(arg)
		case previous >= 0 && extras[previous] != e:
			err = errhint.Errorf("give one of them", "%s contradicts %s", arg, extras[previous])
		case previous >= 0:
		case e.Kind == Secret:
			extras, err = append(extras, e), CheckSecret(e.Name)
		case e.Kind == KeylimeSetting:
			extras, err = append(extras, e), checkKeylimeExtra(e)
		default:
			extras = append(extras, e)
		}
		if err != nil {
			return nil, nil, err
		}
	}
	return Sorted(programs), extras, nil
}

// WordsOf returns the words of extras.
func WordsOf(extras []Extra) (args []string) {
	for _, e := range extras {
		args = append(args, e.String())
	}
	return args
}
