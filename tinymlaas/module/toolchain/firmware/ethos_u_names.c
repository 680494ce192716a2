/* Stubs for the functions of Arm's Ethos-U driver, which the real firmware provides. Linked to
 * learn the module's size, never run. */
void ethosu_reserve_driver(void) {}
void ethosu_invoke_v3(void) {}
void ethosu_release_driver(void) {}
