// SPDX-License-Identifier: Apache-2.0

package joindoc

import (
	"fmt"
	"strings"
)

// CanonicalNamespace returns an OpenBao namespace in a format for comparison. The root namespace is "".
func CanonicalNamespace(namespace string) string {
	namespace = strings.Trim(namespace, "/")
	if namespace == "root" {
		return ""
	}
	return namespace
}

// SameNamespace reports whether a and b are spellings of the same namespace.
func SameNamespace(a, b string) bool { return CanonicalNamespace(a) == CanonicalNamespace(b) }

// DescribeNamespace returns a phrase for messages, such as "the root namespace".
func DescribeNamespace(namespace string) string {
	if SameNamespace(namespace, "") {
		return "the root namespace"
	}
	return fmt.Sprintf("the namespace %.256q", CanonicalNamespace(namespace))
}
