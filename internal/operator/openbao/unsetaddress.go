// SPDX-License-Identifier: Apache-2.0

package openbao

import (
	"crypto/tls"
	"errors"
	"net/url"
	"os"
	"strings"

	"github.com/openbao/openbao/api/v2"

	"funlab.casa/omen/internal/util/dial"
	"funlab.casa/omen/internal/util/errhint"
	"funlab.casa/omen/internal/util/termsafe"
)

// defaultAddress is where OpenBao's client connects if BAO_ADDR is not set.
const defaultAddress = "https://127.0.0.1:8200"

// FailedAtDefaultAddress reports whether BAO_ADDR is not set, and a request to the default address got no
// response.
func FailedAtDefaultAddress(err error) bool {
	request, ok := errors.AsType[*url.Error](err)
	return ok && IsUnreachable(err) && strings.HasPrefix(request.URL, defaultAddress+"/") && isAddressUnset()
}

func isAddressUnset() bool {
	return api.ReadBaoVariable(api.EnvVaultAddress) == "" && api.ReadBaoVariable(api.EnvVaultAgentAddr) == ""
}

// LacksAddressAndToken reports whether err is about a missing token while BAO_ADDR is not set, as in a new shell.
func LacksAddressAndToken(err error) bool { return errors.Is(err, errNoToken) && isAddressUnset() }

// NewShellError explains an error for which [LacksAddressAndToken] is true. "bao login" needs the address too.
func NewShellError(server string) error {
	_, statErr := os.Stat(dial.PackagedCertFile)
	return errhint.Errorf(currentShell().addressStep(exportHint(server, statErr == nil))+"\nThen "+loginHint, "BAO_ADDR is not set, and there is %w", errNoToken)
}

// UnsetAddressError explains an error for which [FailedAtDefaultAddress] is true. server is the address
// that the fleet file names, or "".
func UnsetAddressError(err error, server string) error {
	if request, ok := errors.AsType[*url.Error](err); ok {
		err = request.Err
	}
	hint := currentShell().addressStep(exportHint(server, presentsPackagedCert(err)))
	return errhint.Errorf(hint, "BAO_ADDR is not set, and omen cannot %w", &Error{Verb: "use the default address", Path: defaultAddress, Err: err})
}

func exportHint(server string, hasPackagedCert bool) string {
	hint := "set it to your OpenBao's address: "
	command := []string{"export", "BAO_ADDR=https://HOST:8200"}
	if server != "" {
		hint = "if the fleet file names your OpenBao, run: "
		command[1] = "BAO_ADDR=" + server
	}
	caHint := ""
	switch {
	case api.ReadBaoVariable(api.EnvVaultCACert) != "":
	case hasPackagedCert:
		command = append(command, "BAO_CACERT="+dial.PackagedCertFile)
	default:
		caHint = "\nUnless this machine trusts OpenBao's certificate, also set BAO_CACERT to the file with its CA"
	}
	return hint + termsafe.Command(command...) + caHint
}

func presentsPackagedCert(err error) bool {
	failure, ok := errors.AsType[*tls.CertificateVerificationError](err)
	return ok && len(failure.UnverifiedCertificates) > 0 && dial.IsPackagedCert(failure.UnverifiedCertificates[0])
}
