package godwit

import (
	"os"
	"reflect"
	"regexp"
	"strings"
	"testing"
)

// Each field of a wire type is in one of its messages, and has the JSON form of that field in all that have it.
func TestWireTypesMatchTheProto(t *testing.T) {
	defer failOnPanic(t)
	proto := regexp.MustCompile(`//.*`).ReplaceAllString(string(must(os.ReadFile("../proto/godwit/store/v1/store.proto"))), "")
	bodies := map[string]string{}
	for _, message := range strings.Split(proto, "\nmessage ")[1:] {
		name, body, _ := strings.Cut(message, " ")
		bodies[name] = body
	}
	for wire, messages := range map[reflect.Type]string{
		reflect.TypeFor[keyRequest]():        "EntityPutRequest EntityAddRequest EntityScanRequest EntityMoveRequest PutRequest AppendRequest ScanRequest",
		reflect.TypeFor[readOptions]():       "ReadOptions",
		reflect.TypeFor[keyResponse]():       "GetResponse DeleteResponse AddResponse AppendResponse EntityAddResponse EntityLocateResponse",
		reflect.TypeFor[keyValue]():          "KeyValue",
		reflect.TypeFor[Location]():          "EntityLocation",
		reflect.TypeFor[page]():              "ScanResponse EntityScanResponse ReadResult",
		reflect.TypeFor[operation]():         "Read Write",
		reflect.TypeFor[txRequest]():         "ReadRequest CommitRequest",
		reflect.TypeFor[txResponse]():        "ReadResponse CommitResponse",
		reflect.TypeFor[lockRequest]():       "LockRequest HeldLock",
		reflect.TypeFor[lockResponse]():      "LockResponse UnlockResponse",
		reflect.TypeFor[collectionRequest](): "EntityListRequest CollectionScanRequest",
		reflect.TypeFor[collectionPage]():    "EntityListResponse CollectionScanResponse",
		reflect.TypeFor[streamRequest]():     "WatchRequest EntityChangesRequest CollectionWatchRequest",
		reflect.TypeFor[streamResponse]():    "WatchResponse EntityChangesResponse CollectionWatchResponse",
		reflect.TypeFor[event]():             "Event CollectionEvent CollectionPair",
		reflect.TypeFor[gap]():               "CollectionGap",
	} {
		for _, field := range reflect.VisibleFields(wire) {
			name, options, _ := strings.Cut(field.Tag.Get("json"), ",")
			name = strings.ToLower(regexp.MustCompile(`[A-Z]`).ReplaceAllString(name, "_$0"))
			// A stream's error is no part of its message.
			form, found := jsonForm(field.Type, strings.HasSuffix(options, "string")), name == "error"
			for _, message := range strings.Fields(messages) {
				if match := regexp.MustCompile(`((?:repeated )?[\w.]+) ` + name + ` =`).FindStringSubmatch(bodies[message]); match != nil {
					if found = true; !regexp.MustCompile("^" + form + "$").MatchString(match[1]) {
						t.Errorf("%v.%s cannot hold the %s of %s", wire, field.Name, match[1], message)
					}
				}
			}
			if !found {
				t.Errorf("%v.%s is in none of %s", wire, field.Name, messages)
			}
		}
	}
}

// jsonForm returns a pattern for the proto types that a Go type can hold.
func jsonForm(goType reflect.Type, quoted bool) string {
	switch kind := goType.Kind(); {
	case goType == reflect.TypeFor[binary]() || goType == reflect.TypeFor[[]byte]():
		return "bytes"
	case quoted:
		return "[su]int64"
	case kind == reflect.Pointer:
		return jsonForm(goType.Elem(), false)
	case kind == reflect.Slice:
		return "repeated " + jsonForm(goType.Elem(), false)
	case kind == reflect.Struct:
		return `[A-Z]\w+`
	case kind == reflect.String:
		return `(string|bytes|Mode|Type|Event\.Type)`
	case kind == reflect.Bool:
		return "bool"
	}
	return "uint32"
}
