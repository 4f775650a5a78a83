// SPDX-License-Identifier: Apache-2.0

package join

import (
	"errors"
	"fmt"
	"net/url"
	"path"
	"regexp"
	"strings"

	"funlab.casa/omen/attest"
	"funlab.casa/omen/internal/shared/program"
	"funlab.casa/omen/internal/util/errhint"
)

// A Line is what is typed on a host that is to join.
type Line struct {
	Address string   // of OpenBao: https://host:port
	Mount   string   // of the auth method below /v1/, with its namespace: team/auth/tpm
	Digest  string   // of the join document, as joindoc.Digest gives it
	Words   []string // programs
	Extras  []program.Extra
}

const (
	defaultMount = "auth/tpm"
	lineHint     = "omen join-line prints the whole line for the operator"
)

var digestForm = regexp.MustCompile(`^[0-9a-f]{64}$`)

// ParseLine reads the arguments of a line. The words come out each once, in one order.
func ParseLine(where, digest string, words []string) (Line, error) {
	l := Line{Digest: strings.ToLower(digest)}
	if !digestForm.MatchString(l.Digest) {
		return l, errhint.Errorf(lineHint, "%q is not a SHA-256 of 64 hex digits", digest)
	}
	var err error
	if l.Address, l.Mount, err = split(where); err != nil {
		return l, errhint.Errorf(lineHint, "%q is not an address of OpenBao: %w", where[strings.LastIndex(where, "@")+1:], err) // without a password
	}
	l.Words, l.Extras, err = program.Split(words)
	return l, err
}

// split takes the mount off an address.
func split(where string) (address, mount string, err error) {
	u, err := url.Parse(where)
	if err != nil || u.Scheme != "https" || u.Host == "" {
		return "", "", errors.New("must have the form https://host:port")
	}
	mount = defaultMount
	if behind := strings.Trim(u.Path, "/"); behind != "" {
		below, found := strings.CutPrefix(behind, "v1/")
		if !found || path.Clean("/"+below) != "/"+below {
			return "", "", errors.New("after the port, only /v1/ and the mount of the auth method are allowed, such as /v1/team/auth/tpm")
		}
		mount = below
	}
	u.Path, u.RawPath = "", ""
	namespace, name := "", mount
	if at := strings.LastIndex("/"+mount, "/auth/"); at > 0 {
		namespace, name = mount[:at-1], mount[at:]
	}
	if _, err := attest.Audience(u.String(), namespace, name); err != nil {
		return "", "", fmt.Errorf("must have the form https://host:port, optionally followed by the mount of the auth method: %w", err)
	}
	return u.String(), mount, nil
}
