// SPDX-License-Identifier: Apache-2.0

package fleet

import (
	"fmt"
	"maps"
	"net/netip"
	"regexp"
	"slices"
	"strconv"
	"strings"
	"time"

	"funlab.casa/omen/attest"
	"funlab.casa/omen/internal/shared/program"
)

// Bounds of what a certificate's lifetime can be, as the agent has them.
const (
	minTTL = 5 * time.Minute
	maxTTL = 90 * 24 * time.Hour
	dayTTL = 24 * time.Hour
)

// host reads one host. Its own settings override those of its group, and those the defaults.
func (r *reader) host(name string, v value, defaults map[string]value) *Host {
	h := &Host{Name: name, TTL: dayTTL, SSH: Target{User: "root", Host: name}, places: map[string]value{"": v}}
	if attest.CheckHostName(name) != nil {
		r.add(v.line(), "use 1 to 63 characters of a-z, 0-9 and -, such as web3; DNS names belong to its programs", "%q is not a host name", name)
	}
	own, ok := v.table()
	if !ok {
		r.add(v.line(), "write [host."+name+"], with its programs below", "host %q is not a table", name)
	}
	maps.Copy(h.places, own)
	r.set(h, defaults, namesOf(commonKeys)...)
	r.set(h, own, "group", "ssh_user", "boot", "ttl", "trust", "secrets", "quarantine", "tpm", "was", "address", "ssh") // later ones override earlier ones
	r.set(h, own, "attest", "agent_version", "push_agent")
	r.programs(h, own)
	r.checkKeylimeAgent(h, own)
	if h.Quarantine == On && !slices.Contains(h.ProgramWords(), "tenant") {
		r.add(h.line("quarantine"), "move it to the host that has tenant = […]", "quarantine needs the certificate of Keylime's tenant, to ask the verifier")
	}
	return h
}

// set gives a host those of some settings that a table has.
func (r *reader) set(h *Host, table map[string]value, keys ...string) {
	for _, key := range keys {
		if v, there := table[key]; there {
			if valid, fault, remedy := r.setting(h, key, v); !valid {
				r.add(v.line(), remedy, "%s", fault)
			}
		}
	}
}

// setting gives a host one setting. It returns whether that is valid, and what to say if not.
func (r *reader) setting(h *Host, key string, v value) (valid bool, fault, remedy string) {
	word, isText := v.text()
	switch key {
	case "trust":
		if h.Trust, h.AnyName = v.onOrOff(), word == anyName; h.AnyName {
			h.Trust = On
		}
		return h.Trust != Unsaid, "invalid value for trust", `use true, false or "any name"`
	case "quarantine":
		h.Quarantine = v.onOrOff()
		return h.Quarantine != Unsaid, "invalid value for quarantine", "use true or false"
	case "secrets":
		return h.readSecrets(v)
	case "attest", "agent_version", "push_agent":
		return h.readKeylimeSetting(key, v)
	case "group":
		if !isText {
			return false, "group is not one name", `a host has one group, such as group = "web"`
		}
		if _, valid = r.groups[word]; !valid {
			remedy = near(word, slices.Sorted(maps.Keys(r.groups)))
		}
		r.set(h, r.tableOf(r.groups, word), namesOf(commonKeys)...)
		return valid, "[group." + word + "] does not exist", remedy
	case "ssh_user":
		h.SSH.User, h.SSH.UserNamed = word, true
		return userName.MatchString(word), "invalid ssh_user", "give the name of a user on the hosts"
	case "boot":
		h.Boot = Boot(word)
		return h.Boot == BootWatch || h.Boot == BootEnforce, "invalid value for boot", `use "watch" or "enforce"`
	case "ttl":
		h.TTL = ParseDuration(word)
		return ValidTTL(h.TTL), "invalid ttl", `use 5m to 2160h, such as "24h"`
	case "tpm":
		word, h.Uncertified = strings.CutPrefix(word, attest.UncertifiedPrefix)
		h.TPM = ParseTPM(word)
		return h.TPM != "", "tpm is not a TPM ID", "use sha256- followed by 64 hex digits, as omen-agent identity shows on the host"
	case "was":
		h.Was = word
		return attest.CheckHostName(word) == nil, "was is not a host name", "give the name that this host has in OpenBao, such as web3"
	case "address":
		h.Address, fault = Literal(word)
		h.SSH.Host = h.Address
		return fault == "", fmt.Sprintf("address %q %s", word, fault), "give one IP address or DNS name; put port and user into ssh"
	default:
		return h.SSH.read(word), fmt.Sprintf("invalid ssh address %q", word), `use "[user@]host[:port]"`
	}
}

// ParseDuration parses a duration that may also be in days: 12h, 7d. It returns 0 for other texts.
func ParseDuration(word string) time.Duration {
	days, inDays := strings.CutSuffix(word, "d")
	if n, err := strconv.ParseUint(days, 10, 16); inDays && err == nil {
		return time.Duration(n) * dayTTL
	}
	d, _ := time.ParseDuration(word)
	return max(d, 0)
}

// ValidTTL reports whether certificates can have this lifetime.
func ValidTTL(ttl time.Duration) bool { return ttl >= minTTL && ttl <= maxTTL && ttl%time.Second == 0 }

// ParseTPM parses a TPM ID, and returns "" for other texts. Like the auth method it accepts the
// hash alone, which other programs print.
func ParseTPM(word string) attest.TPMID {
	if id := attest.TPMID("sha256-" + strings.TrimPrefix(strings.ToLower(word), "sha256-")); id.Check() == nil {
		return id
	}
	return ""
}

var (
	userName = regexp.MustCompile(`^[A-Za-z0-9_][A-Za-z0-9_.-]{0,63}$`)
	// aliasName is what ssh's own configuration can call a host. It begins with no dash, and
	// so is never an option of ssh.
	aliasName = regexp.MustCompile(`^[A-Za-z0-9_]([A-Za-z0-9_.-]{0,251}[A-Za-z0-9_])?$`)
)

func (t *Target) read(word string) bool {
	if user, rest, found := strings.Cut(word, "@"); found {
		t.User, t.UserNamed, word = user, true, rest
	}
	if at, err := netip.ParseAddrPort(word); err == nil {
		t.Host, t.Port = at.Addr().String(), int(at.Port())
	} else if ip, err := netip.ParseAddr(strings.Trim(word, "[]")); err == nil {
		t.Host = ip.String()
	} else {
		host, port, found := strings.Cut(word, ":")
		n, err := strconv.ParseUint(port, 10, 16)
		if found && (err != nil || n == 0) || !aliasName.MatchString(host) {
			return false
		}
		t.Host, t.Port = host, int(n)
	}
	return userName.MatchString(t.User)
}

func (r *reader) programs(h *Host, own map[string]value) {
	for _, word := range r.wordsOf(own) {
		v := own[word]
		p, _ := program.Find(word)
		names := r.names(own, word)
		h.Programs = append(h.Programs, Program{p, names})
		if len(names) > 0 && !slices.ContainsFunc(names, subject) {
			r.add(v.line(), "add a DNS name of at most 64 characters", "%s: none of the names can be the common name of a certificate", word)
		}
	}
	if all := h.Certificates(); len(all) > attest.MaxKeys {
		r.add(h.line(""), "a host can have at most 16", "too many certificates for the programs of %s: %d", h.Name, len(all))
	}
	for _, c := range h.Certificates() {
		if len(c.Names) > maxNames {
			r.add(h.line(c.Program), "a certificate has at most 100", "too many names for %s: %d names and addresses", c.Program, len(c.Names))
		}
	}
}
