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
	commandHint  = "omen join-line prints the whole line for the operator"
)

var digestPattern = regexp.MustCompile(`^[0-9a-f]{64}$`)

// ParseLine reads the arguments of a line. The words come out each once, in one order.
func ParseLine(rawURL, digest string, args []string) (Line, error) {
	command := Line{Digest: strings.ToLower(digest)}
	if !digestPattern.MatchString(command.Digest) {
		return command, errhint.Errorf(commandHint, "%q is not a SHA-256 of 64 hex digits", digest)
	}
	var err error
	if command.Address, command.Mount, err = splitURL(rawURL); err != nil {
		return command, errhint.Errorf(commandHint, "%q is not an address of OpenBao: %w", rawURL[strings.LastIndex(rawURL, "@")+1:], err) // without a password
	}
	command.Words, command.Extras, err = program.Split(args)
	return command, err
}

// splitURL takes the mount off an address.
func splitURL(rawURL string) (address, mount string, err error) {
	u, err := url.Parse(rawURL)
	if err != nil || u.Scheme != "https" || u.Host == "" {
		return "", "", errors.New("must have the form https://host:port")
	}
	mount = defaultMount
	if urlPath := strings.Trim(u.Path, "/"); urlPath != "" {
		mountPath, ok := strings.CutPrefix(urlPath, "v1/")
		if !ok || path.Clean("/"+mountPath) != "/"+mountPath {
			return "", "", errors.New("after the port, only /v1/ and the mount of the auth method are allowed, such as /v1/team/auth/tpm")
		}
		mount = mountPath
	}
	u.Path, u.RawPath = "", ""
	namespace, authPath := "", mount
	if i := strings.LastIndex("/"+mount, "/auth/"); i > 0 {
		namespace, authPath = mount[:i-1], mount[i:]
	}
	if _, err := attest.Audience(u.String(), namespace, authPath); err != nil {
		return "", "", fmt.Errorf("must have the form https://host:port, optionally followed by the mount of the auth method: %w", err)
	}
	return u.String(), mount, nil
}
