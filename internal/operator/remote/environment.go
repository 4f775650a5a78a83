// SPDX-License-Identifier: Apache-2.0

package remote

import (
	"os"
	"slices"
	"strings"
)

// nonSecretVariables lists the OpenBao client's environment variables that hold no secret, without
// their BAO_, OPENBAO_ or VAULT_ prefix. A ProxyCommand or Match exec in the operator's ssh_config
// may need them to run bao.
var nonSecretVariables = []string{
	"ADDR", "AGENT_ADDR", "NAMESPACE", "CACERT", "CAPATH", "TLS_SERVER_NAME",
	"CLIENT_CERT", "CLIENT_KEY", "CONFIG_PATH", "TOKEN_PATH", // these hold only file paths
}

// filteredEnvironment returns the environment for ssh and for local commands. It omits every
// OpenBao and Vault variable that may hold a secret, such as BAO_TOKEN. A broad SendEnv pattern
// would send those variables to every host, and no ssh option can override SendEnv.
func filteredEnvironment() []string {
	return slices.DeleteFunc(os.Environ(), func(variable string) bool {
		name, _, _ := strings.Cut(variable, "=")
		prefix, setting, _ := strings.Cut(name, "_")
		return slices.Contains([]string{"BAO", "OPENBAO", "VAULT"}, prefix) && !slices.Contains(nonSecretVariables, setting)
	})
}
