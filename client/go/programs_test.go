// The chat example and the conformance driver, each run as a program.

package godwit

import (
	"encoding/json"
	"fmt"
	"os"
	"os/exec"
	"strings"
	"testing"
)

func goCommand(directory string, arguments ...string) *exec.Cmd {
	command := exec.Command("go", arguments...)
	command.Dir, command.Stderr = directory, os.Stderr
	return command
}

func TestChat(t *testing.T) {
	defer failOnPanic(t)
	chat := goCommand(".", "run", "./examples/chat")
	chat.Env = append(os.Environ(), "GODWIT_CONNECT="+serve(t, forward.ServeHTTP))
	equal(t, string(must(chat.Output())), `Bob is in Ann's workspace: true
indexed: [Tea at four?]
on screen: ["Tea at four?"]
messages before Bob's: 1
on screen: ["Tea at four?" "Gladly"]
on screen: []
refused: not a member
`)
}

func TestDriver(t *testing.T) {
	defer failOnPanic(t)
	driver := goCommand(".", "run", "./conformance")
	input, output := must(driver.StdinPipe()), json.NewDecoder(must(driver.StdoutPipe()))
	check(driver.Start())
	defer driver.Wait()
	defer input.Close()
	// Each of the lines that follow a command must match a pattern, in any order.
	send := func(command string, patterns ...string) {
		t.Helper()
		fmt.Fprintln(input, command)
		lines := make([]json.RawMessage, len(patterns))
		for index := range lines {
			check(output.Decode(&lines[index]))
		}
		for _, pattern := range patterns {
			if all := fmt.Sprintf("%s", lines); !strings.Contains(all, pattern) {
				t.Fatalf("%s lacks %s", all, pattern)
			}
		}
	}
	send(fmt.Sprintf(`{"id":1,"op":"connect","endpoints":[%q],"timeoutMs":60000,"ca":%q,"cert":%q,"key":%q}`,
		address, caFile, rootFiles+".crt", rootFiles+".key"), `{"id":1,"ok":{}}`)
	send(`{"id":2,"op":"lock","name":"ZHJpdmVy","ttlMs":"60000"}`, `"token":"`)
	send(`{"id":3,"op":"transact","steps":[{"op":"increment","key":"/w==","delta":"1"},{"op":"require","lock":2},{"op":"pause"}]}`, `"paused":true`)
	send(`{"id":4,"op":"add","key":"/w==","delta":"5"}`, `"value":"5"`)
	send(`{"id":5,"op":"continue","target":3}`, `{"id":5,"ok":{}}`, `{"appended":[],"reads":["NQ=="],"runs":2}`)
	send(`{"id":6,"op":"transact","steps":[{"op":"get","key":"/g=="},{"op":"fail"}]}`, `"message":"[null]","reason":"ABORTED"`)
	send(`{"id":7,"op":"cancel","target":2}`, `{"id":7,"ok":{}}`, `{"id":2,"ok":{}}`)
	send(`{"id":8,"op":"scan","prefix":"/w=="}`, `{"pairs":[["/w==","Ng=="]]}`)
	send(`{"id":9,"op":"watch","entity":"things/driver","prefix":""}`, `"open":true`, `"changes":[]`)
}
