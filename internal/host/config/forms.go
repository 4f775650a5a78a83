// SPDX-License-Identifier: Apache-2.0

package config

import (
	"errors"
	"fmt"
	"math"
	"net"
	"net/netip"
	"path/filepath"
	"regexp"
	"slices"
	"strconv"
	"strings"
	"time"
	"unicode"
	"unicode/utf8"
)

// A host name of RFC 1123 without wildcard: each label of letters, digits and
// inner hyphens. localhost is one.
var hostName = regexp.MustCompile(`^([a-z0-9]([a-z0-9-]{0,61}[a-z0-9])?\.)*[a-z0-9]([a-z0-9-]{0,61}[a-z0-9])?$`)

// checkHostName says what is wrong with a name that a CA shall certify.
func checkHostName(name string, longest int) error {
	foreign := func(r rune) bool { return !strings.ContainsRune("abcdefghijklmnopqrstuvwxyz0123456789-.", r) }
	_, noAddress := netip.ParseAddr(name)
	switch at := strings.IndexFunc(name, foreign); {
	case name == "":
		return errors.New("it is empty")
	case noAddress == nil:
		return errors.New("it is an address: list it under ip")
	case strings.Contains(name, "*"):
		return errors.New("wildcards are not allowed, since they include other hosts")
	case at >= 0 && name[at] >= utf8.RuneSelf:
		return fmt.Errorf("%q is not allowed in a host name: use the form of the name that starts with xn--", []rune(name[at:])[0])
	case at >= 0:
		return fmt.Errorf("%q is not allowed in a host name, only letters, digits, hyphens and dots", []rune(name[at:])[0])
	case len(name) > longest:
		return fmt.Errorf("it has %d characters, at most %d are allowed", len(name), longest)
	case !hostName.MatchString(name):
		return errors.New("each part between dots must have 1 to 63 characters, and must not begin or end with a hyphen")
	}
	return nil
}

// checkFolder says what is wrong with a folder that root shall make.
func checkFolder(path string) error {
	switch {
	case path == "":
		return errors.New("it is empty")
	case !filepath.IsAbs(path):
		return errors.New("it does not start with /")
	case filepath.Clean(path) != path:
		return errors.New("it contains . or .. as an element")
	case filepath.Dir(path) == "/":
		return errors.New("it is in the root folder")
	}
	return nil
}

// greetings are what may stand before host:port in probe: install/probe has them.
var greetings = []string{"proxy://", "postgres://", "smtp://", "mysql://", "nats://"}

// checkAddress says what is wrong with the address in probe.
func checkAddress(address string) error {
	if at := slices.IndexFunc(greetings, func(first string) bool { return strings.HasPrefix(address, first) }); at >= 0 {
		address = strings.TrimPrefix(address, greetings[at])
	}
	host, port, err := net.SplitHostPort(address)
	switch {
	case strings.Contains(address, "://"):
		return fmt.Errorf("only %s may stand before host and port", strings.Join(greetings, ", "))
	case err != nil && strings.Count(address, ":") > 1:
		return errors.New("an IPv6 address needs brackets: \"[::1]:443\"")
	case err != nil || port == "":
		return errors.New("the port is missing")
	case host == "":
		return errors.New("the host is missing")
	case strings.ContainsAny(host, "/ *"):
		return fmt.Errorf("%q is neither a host name nor an address", host)
	}
	if number, err := strconv.Atoi(port); err == nil && (number < 1 || number > 65535) || !serviceName.MatchString(port) {
		return fmt.Errorf("%q is not a port", port)
	}
	return nil
}

// serviceName is a port by number, or by its name in /etc/services.
var serviceName = regexp.MustCompile(`^[A-Za-z0-9][A-Za-z0-9_-]*$`)

// checkUser checks a user or "user:group". It accepts every name that systemd and chown do: "web",
// "web@funlab.casa", "4242".
func checkUser(spec string) error {
	name, group, hasGroup := strings.Cut(spec, ":")
	for _, one := range []string{name, group} {
		number, notOne := strconv.ParseUint(one, 10, 64)
		switch {
		case notOne == nil && number >= math.MaxUint32: // the last one means "unchanged": chown(2)
			return fmt.Errorf("%s is not a valid user or group number", one)
		case one == "" && (hasGroup || one == name):
			return errors.New("the name is missing")
		case len(one) > 255:
			return errors.New("the name is too long")
		case strings.HasPrefix(one, "-") || strings.ContainsAny(one, "/:") || strings.ContainsFunc(one, unicode.IsControl) || strings.TrimSpace(one) != one:
			return fmt.Errorf("%q is not a valid user or group name", one)
		}
	}
	return nil
}

// Addresses are IP addresses; one of IPv6 may stand in brackets.
type Addresses []netip.Addr

// UnmarshalTOML takes a list of texts, or one.
func (a *Addresses) UnmarshalTOML(value any) error {
	texts, err := listed(value)
	if err != nil {
		return err
	}
	*a = Addresses{}
	for _, text := range texts {
		address, err := netip.ParseAddr(strings.Trim(text, "[]"))
		if err != nil {
			return fmt.Errorf("%q is not an IP address", text)
		}
		*a = append(*a, address)
	}
	return nil
}

// Names are texts of one kind: host names, addresses of OpenBao, units.
type Names []string

// UnmarshalTOML takes a list of texts, or one.
func (n *Names) UnmarshalTOML(value any) (err error) {
	*n, err = listed(value)
	return err
}

func listed(value any) ([]string, error) {
	if one, is := value.(string); is {
		return []string{one}, nil
	}
	list, is := value.([]any)
	texts := make([]string, len(list))
	for i := range list {
		if texts[i], is = list[i].(string); !is {
			break
		}
	}
	if !is {
		return nil, errors.New("expected a list of strings, such as [\"a\", \"b\"]")
	}
	return texts, nil
}

// Duration is a time.Duration written as Go writes it ("24h"), or with days ("30d").
type Duration struct{ time.Duration }

var days = regexp.MustCompile(`^([0-9]{1,5}) ?(?:d|days?)$`)

// UnmarshalText reads a duration such as "24h", "90m" or "30d".
func (d *Duration) UnmarshalText(text []byte) (err error) {
	if found := days.FindSubmatch(text); found != nil {
		d.Duration, err = time.ParseDuration(string(found[1]) + "h")
		d.Duration *= 24
		return err
	}
	plain := strings.NewReplacer("hours", "h", "hour", "h", "minutes", "m", "minute", "m", "min", "m", " ", "").Replace(string(text)) // as systemd takes them
	if d.Duration, err = time.ParseDuration(plain); err != nil {
		return fmt.Errorf("%q is not a duration such as \"90m\", \"24h\" or \"30d\"", text)
	}
	return nil
}
