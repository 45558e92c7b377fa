package fleet

// Suspect is a client address with its count for a trigger.
type Suspect struct {
	// Address is the IP address of the client.
	Address string `json:"address"`
	// Count is the value of the trigger's counter for the address.
	Count int `json:"count"`
}
