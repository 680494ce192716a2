#ifndef FIRMWARE_H
#define FIRMWARE_H

/* Connects LwM2M's object 5 to MCUboot's second slot. */
void firmware_setup(void);

/* Keeps the running firmware. Without this, MCUboot returns to the former one at the next reset. */
void firmware_confirm(void);

#endif
