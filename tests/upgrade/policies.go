package main

import (
	"fmt"
	"os/exec"
	"strings"
)

// The newest setting of policies. It came with 0.4.0.
const newPolicy = "[[policy]]\ntopic = 'mails'\nchannel = '*'\nmax_rate = '50/s'\n"

func lacksNewPolicy(program string) bool {
	return strings.HasPrefix(string(run(program, "-version")), "grapevine v0.3.")
}

// Checks that a new setting is refused because of `older`, whether that runs or not.
func checkNewPolicyIsRefused(program string, asked, older *node) {
	address := fmt.Sprintf("-nsqd-http-address=%s:%d", asked.host, httpPort)
	set := exec.Command(program, "policy", "set", "-yes", address, "-")
	set.Stdin = strings.NewReader(orderedPolicy + newPolicy)
	output, err := set.CombinedOutput()
	if err == nil || !strings.Contains(string(output), fmt.Sprintf("is still on %s:%d;", older.host, httpPort)) {
		fail("a new setting is not refused because of %s: %v\n%s", older.host, err, output)
	}
	if text := string(run(program, "policy", "get", address)); text != orderedPolicy {
		fail("the policies have changed:\n%s", text)
	}
}
