// SPDX-License-Identifier: Apache-2.0

package remote

import (
	"os"
	"slices"
	"strings"
)

// publicSettings are the variables of OpenBao's client that hold no secret, without their prefix.
// A ProxyCommand or Match exec in the operator's ssh configuration may need them to run bao.
var publicSettings = []string{
	"ADDR", "AGENT_ADDR", "NAMESPACE", "CACERT", "CAPATH", "TLS_SERVER_NAME",
	"CLIENT_CERT", "CLIENT_KEY", "CONFIG_PATH", "TOKEN_PATH", // paths of files
}

// filteredEnvironment returns the environment for ssh and for commands on this machine. It leaves out every
// variable of OpenBao and Vault that may hold a secret, such as BAO_TOKEN. A broad SendEnv would
// send these to each host, and no option of ssh overrides SendEnv.
func filteredEnvironment() []string {
	return slices.DeleteFunc(os.Environ(), func(variable string) bool {
		name, _, _ := strings.Cut(variable, "=")
		prefix, setting, _ := strings.Cut(name, "_")
		return slices.Contains([]string{"BAO", "OPENBAO", "VAULT"}, prefix) && !slices.Contains(publicSettings, setting)
	})
}
