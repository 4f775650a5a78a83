// SPDX-License-Identifier: Apache-2.0

package openbao

import (
	"crypto/tls"
	"errors"
	"net/url"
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
	return ok && IsUnreachable(err) && strings.HasPrefix(request.URL, defaultAddress+"/") &&
		api.ReadBaoVariable(api.EnvVaultAddress) == "" && api.ReadBaoVariable(api.EnvVaultAgentAddr) == ""
}

// UnsetAddressError explains an error for which [FailedAtDefaultAddress] is true. server is the address
// that the fleet file names, or "".
func UnsetAddressError(err error, server string) error {
	if request, ok := errors.AsType[*url.Error](err); ok {
		err = request.Err
	}
	hint := "set it to your OpenBao's address: "
	command := []string{"export", "BAO_ADDR=https://HOST:8200"}
	if server != "" {
		hint = "if the fleet file names your OpenBao, run: "
		command[1] = "BAO_ADDR=" + server
	}
	caHint := ""
	switch {
	case api.ReadBaoVariable(api.EnvVaultCACert) != "":
	case presentsPackagedCert(err):
		command = append(command, "BAO_CACERT="+dial.PackagedCertFile)
	default:
		caHint = "\nUnless this machine trusts OpenBao's certificate, also set BAO_CACERT to the file with its CA"
	}
	return errhint.Errorf(hint+termsafe.Command(command...)+caHint, "BAO_ADDR is not set, and omen cannot %w", &Error{Verb: "use the default address", Path: defaultAddress, Err: err})
}

func presentsPackagedCert(err error) bool {
	failure, ok := errors.AsType[*tls.CertificateVerificationError](err)
	return ok && len(failure.UnverifiedCertificates) > 0 && dial.IsPackagedCert(failure.UnverifiedCertificates[0])
}
