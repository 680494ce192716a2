/* What the parts of the journeys' firmware know of each other. */
#include <stdbool.h>
#include <stdint.h>

#ifdef __cplusplus
extern "C" {
#endif

enum { AXES = 3, CLASSES = 3 };

/* Runs the model on the whole recording, and prints the scores of each inference. */
void classify_recording(void);

/* Returns the sensor's next value in its real unit. The axes take turns. */
float read_sensor(void);

/* Each of the files through_*.c runs the model in its own way. Both return false on an error. */
bool start_model(void);
bool run_model(float scores[CLASSES]);

void print_line(const char *line);

#ifdef __cplusplus
}
#endif
